//! Addresses of Unix sockets.

use std::ffi::OsStr;
use std::io;
use std::os::unix::net::SocketAddr;

/// A path, or on Linux `@` and a name in the abstract namespace.
///
/// # Errors
/// If it is too long.
pub fn unix_address(name: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = name.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(name)
}
