#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| woodward_fuzz::run(woodward::fuzz::event_listener, data));
