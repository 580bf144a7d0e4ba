//! Sends to several sockets with one system call, through io_uring. See ADR 45.
//!
//! No send waits for its socket, and none outlives the call that submits it. So the kernel holds no buffer or socket between calls.

#![allow(unsafe_code, reason = "a submission passes a pointer to the kernel")]

use std::io;
use std::os::fd::RawFd;

/// Bytes for one socket.
#[derive(Debug)]
pub struct Outgoing<T> {
    /// It must stay open until [`SendRing::send`] returns.
    pub socket: RawFd,
    /// What is left to send.
    pub bytes: Vec<u8>,
    /// For the caller.
    pub owner: T,
}

/// See the module. Only the thread that has created it may use it.
pub struct SendRing {
    /// `None` once a submission has failed.
    #[cfg(target_os = "linux")]
    ring: Option<io_uring::IoUring>,
}

impl SendRing {
    /// The most sends of one call.
    pub const CAPACITY: usize = 16;

    /// Creates a ring for the calling thread.
    ///
    /// # Errors
    /// The system is not Linux 6.0 or later, or forbids io_uring.
    pub fn new() -> io::Result<SendRing> {
        cfg_select! {
            target_os = "linux" => {
                let mut builder = io_uring::IoUring::builder();
                let ring = builder.setup_single_issuer().build(SendRing::CAPACITY as u32)?;
                Ok(SendRing { ring: Some(ring) })
            }
            _ => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// Sends what each socket takes at once, and removes that from its bytes. A socket with an error takes nothing.
    ///
    /// # Errors
    /// The ring is unusable from now on. The remaining bytes were not sent.
    pub fn send<T>(&mut self, all: &mut [Outgoing<T>]) -> io::Result<()> {
        debug_assert!(all.len() <= SendRing::CAPACITY);
        #[cfg(target_os = "linux")]
        if let Some(ring) = &mut self.ring {
            // SAFETY: the ring is dropped after an error.
            return unsafe { submit(ring, all) }.inspect_err(|_| self.ring = None);
        }
        match all {
            [] => Ok(()),
            _ => Err(io::ErrorKind::Unsupported.into()),
        }
    }
}

/// # Safety
/// After an error, nothing may be submitted to the ring: its queue still points into `all`.
#[cfg(target_os = "linux")]
unsafe fn submit<T>(ring: &mut io_uring::IoUring, all: &mut [Outgoing<T>]) -> io::Result<()> {
    use io_uring::{opcode, types};

    let flags = (crate::SEND_FLAGS | rustix::net::SendFlags::DONTWAIT).bits();
    let (mut queue, mut open) = (ring.submission(), 0);
    for (index, Outgoing { socket, bytes, .. }) in (0..).zip(&*all) {
        let length = bytes.len().try_into().unwrap_or(u32::MAX);
        let send = opcode::Send::new(types::Fd(*socket), bytes.as_ptr(), length);
        let entry = send.flags(flags.cast_signed()).build().user_data(index);
        // SAFETY: the bytes are borrowed until this function returns, and change only after their completion. It returns only when all
        // entries that the kernel has taken are complete.
        open += usize::from(unsafe { queue.push(&entry) }.is_ok());
    }
    drop(queue);
    while open > 0 {
        let submitted = ring.submit_and_wait(open);
        for completion in ring.completion() {
            open -= 1;
            let bytes = &mut all[completion.user_data() as usize].bytes;
            match usize::try_from(completion.result()) {
                Ok(sent) if sent == bytes.len() => bytes.clear(),
                sent => drop(bytes.drain(..sent.unwrap_or(0))),
            }
        }
        if let Err(error) = submitted
            && error.kind() != io::ErrorKind::Interrupted
            && ring.submission().len() == open
        {
            return Err(error);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::fd::AsRawFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn only_what_a_socket_has_taken_is_removed() {
        let Ok(mut ring) = SendRing::new() else {
            return println!(
                "SKIPPED only_what_a_socket_has_taken_is_removed: io_uring is not available"
            );
        };
        let [(short, _open), (long, mut reader), (broken, closed)] =
            [(); 3].map(|()| UnixStream::pair().unwrap());
        drop(closed);
        let bytes: Vec<u8> = (0..251).cycle().take(8 << 20).collect();
        let mut all =
            [(&short, 5), (&long, bytes.len()), (&broken, 5)].map(|(socket, length)| Outgoing {
                socket: socket.as_raw_fd(),
                bytes: bytes[..length].to_vec(),
                owner: (),
            });
        // The second call finds a full socket.
        ring.send(&mut all).unwrap();
        ring.send(&mut all[1..]).unwrap();
        assert_eq!([all[0].bytes.len(), all[2].bytes.len()], [0, 5]);
        drop(long);
        let mut received = Vec::new();
        assert!((1..bytes.len()).contains(&reader.read_to_end(&mut received).unwrap()));
        received.extend(&all[1].bytes);
        assert!(received == bytes);
    }
}
