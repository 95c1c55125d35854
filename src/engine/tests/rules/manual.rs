//! With OTP's semantics, a failed manual start returns its error and counts toward nothing.

use crate::play::check;

/// The limit of 0 ends the tree at the first failure that is counted.
const SITE: &str = "supervisor t intensity=0\n worker t/a\n worker t/b key=1";
const BOOT: &str = "boot => open t, start a, start b\nb started => ready t, reply ok";

#[test]
fn a_failed_manual_start_is_neither_retried_nor_counted() {
    for tree in [SITE.to_owned(), SITE.replace("intensity=0", "intensity=0 order=dependencies")] {
        let script = format!(
            "{BOOT}
             b: restart => restart b 0, ask b 5000
             b exit 0 => start b
             b failed => reply StartFailed, parked b
             b: start => start b
             b failed => reply StartFailed, parked b
             b: restart => start b
             b started => reply ok"
        );
        check(&tree, &script);
    }
}

#[test]
fn a_failed_start_after_a_manual_stop_is_not_counted() {
    let script = format!(
        "{BOOT}
         b: stop => ask b 5000
         b exit 0 => reply ok
         b: start => start b
         b failed => reply StartFailed, parked b"
    );
    check(SITE, &script);
}

#[test]
fn a_sibling_that_fails_to_start_in_a_manual_restart_is_not_counted() {
    let script = format!(
        "{BOOT}
         a: restart => restart a 0, ask b 5000
         b exit 0 => ask a 5000
         a exit 0 => start a, reply ok, start b
         b failed => parked b"
    );
    check(&SITE.replace("intensity=0", "intensity=0 strategy=rest_for_one"), &script);
}

#[test]
fn a_child_that_fails_to_start_does_not_fail_its_manually_restarted_supervisor() {
    check(
        "supervisor t intensity=0\n supervisor t/s\n worker t/s/b key=1",
        "boot => open t, open s, start s/b
         s/b started => ready s, ready t, reply ok
         s: restart => restart s 0, ask s/b 5000
         s/b exit 0 => close s, open s, start s/b
         s/b failed => parked s/b, ready s, reply ok",
    );
}

#[test]
fn a_failed_automatic_restart_after_a_manual_one_is_counted() {
    let script = format!(
        "{BOOT}
         b: restart => restart b 0, ask b 5000
         b exit 0 => start b
         b started => reply ok
         b exit 1 => restart b 1, start b
         b failed => limit b, ask a 5000"
    );
    check(&SITE.replace("intensity=0", "intensity=1"), &script);
}
