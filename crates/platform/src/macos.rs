//! Memory sizes on macOS, which has no `/proc`.

#![allow(unsafe_code)]

use std::mem::MaybeUninit;

pub(crate) fn ram_bytes() -> Option<u64> {
    // SAFETY: sysconf takes no pointers and returns -1 for a name that it does not know.
    let pages = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES) };
    Some(u64::try_from(pages).ok()? * rustix::param::page_size() as u64)
}

pub(crate) fn resident_bytes(pid: u32) -> Option<u64> {
    let pid = i32::try_from(pid).ok()?;
    let mut info = MaybeUninit::<libc::proc_taskinfo>::zeroed();
    let size = size_of_val(&info) as i32;
    // SAFETY: the buffer is writable for `size` bytes. It holds only integers and starts out zeroed,
    // so it is initialized whatever the call writes.
    let (written, info) = unsafe {
        let written = libc::proc_pidinfo(
            pid,
            libc::PROC_PIDTASKINFO,
            0,
            info.as_mut_ptr().cast(),
            size,
        );
        (written, info.assume_init())
    };
    (written == size).then_some(info.pti_resident_size)
}
