//! Gives the programs of a `supervisord.conf` the locale that they would inherit from Python (PEP
//! 538).

use std::ffi::CString;
use std::sync::{Arc, LazyLock};

const VARIABLE: &str = "LC_CTYPE";
const UTF8: &str = "C.UTF-8";

/// Whether Python would replace the locale of this process.
static IS_COERCED: LazyLock<bool> = LazyLock::new(|| {
    let get = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let is_disabled = get("LC_ALL").is_some() || get("PYTHONCOERCECLOCALE").as_deref() == Some("0");
    let locale = get(VARIABLE).or_else(|| get("LANG"));
    let is_ascii = |name: String| name == "C" || name == "POSIX" || !is_installed(&name);

    !is_disabled && locale.is_none_or(is_ascii) && is_installed(UTF8)
});

/// Sets `LC_CTYPE` in a program's environment if Python would, unless the file gives it another
/// value.
pub fn coerce(environment: &mut Arc<Vec<(String, String)>>) {
    let value =
        environment.iter().find(|(name, _)| name == VARIABLE).map(|(_, value)| value.clone());
    if *IS_COERCED && value == std::env::var(VARIABLE).ok() {
        let environment = Arc::make_mut(environment);
        environment.retain(|(name, _)| name != VARIABLE);
        environment.push((VARIABLE.to_owned(), UTF8.to_owned()));
    }
}

fn is_installed(name: &str) -> bool {
    let Ok(name) = CString::new(name) else { return false };
    // SAFETY: the name is a valid C string, and no other code has the new locale.
    unsafe {
        let locale = libc::newlocale(libc::LC_CTYPE_MASK, name.as_ptr(), std::ptr::null_mut());
        if !locale.is_null() {
            libc::freelocale(locale);
        }
        !locale.is_null()
    }
}
