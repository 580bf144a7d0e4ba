//! The command line that `ps` shows, which the kernel reads from the process's own memory.

#![allow(unsafe_code)]

use std::ffi::{CStr, c_char};
use std::os::unix::ffi::OsStringExt;

/// Shows `words` in place of the arguments of this process, truncated to the length of those.
///
/// Call it before the process starts a thread, and do not use [`std::env::args`] afterwards.
pub fn replace_command_line(words: &[Vec<u8>]) {
    let (start, mut length) = (first_argument(), 0);
    if start.is_null() {
        return;
    }
    for argument in std::env::args_os() {
        // SAFETY: the kernel stores the arguments one after the other, each with a null byte, and further strings behind them.
        // All strings before this one were found to be arguments, so a string begins here.
        let stored = unsafe { CStr::from_ptr(start.add(length)) };
        if stored.to_bytes() != argument.into_vec() {
            break;
        }
        length += stored.count_bytes() + 1;
    }
    let mut line = words.join(&0);
    line.truncate(length.saturating_sub(1));
    line.resize(length, 0);
    let start = start.cast::<u8>();
    // SAFETY: these bytes hold the arguments, which are writable, and to which Rust keeps no reference. The last one stays null,
    // so every pointer into them still leads to a terminated string.
    unsafe { start.copy_from_nonoverlapping(line.as_ptr(), length) };
}

/// `argv[0]`.
fn first_argument() -> *mut c_char {
    cfg_select! {
        target_os = "macos" => {
            unsafe extern "C" {
                fn _NSGetArgv() -> *mut *mut *mut c_char;
            }
            // SAFETY: it returns the address of `argv`, which has at least its final null pointer.
            unsafe { **_NSGetArgv() }
        }
        _ => {
            unsafe extern "C" {
                static program_invocation_name: *mut c_char;
            }
            // SAFETY: glibc and musl set it before `main`, and never again.
            unsafe { program_invocation_name }
        }
    }
}
