#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| woodward_fuzz::run(
    woodward_commands::fuzz::http_reply,
    data
));
