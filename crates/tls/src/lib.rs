//! TLS for every port and for the command line, on rustls with ring. It opens no sockets.
//!
//! - [`Certificates`]: a node's certificate, key and CAs, validated and reloaded.
//! - [`Client`]: the configuration of a command that connects to a server.
//! - [`Session`]: the encryption of one connection whose owner does the I/O.
//! - `pem`: reading the files. `trust` and `version1`: which certificates are accepted.

mod certificates;
mod client;
mod pem;
mod session;
mod trust;
mod version1;

use std::sync::Arc;
use std::time::Duration;

use rustls::CipherSuite;
use rustls::crypto::CryptoProvider;

pub use certificates::{Certificates, ClientAuth, Config, Expiry};
pub use client::{Client, ClientOptions, https_config};
pub use pem::Error;
pub use session::{Session, explain, is_not_tls};
pub use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

/// A connection that has not completed its handshake by then is closed.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether a connection that begins with these bytes begins a TLS handshake.
pub fn is_handshake(head: &[u8]) -> bool {
    matches!(head, [0x16, 3, 1..=4, ..])
}

const VERSIONS: &str = "ring supports TLS 1.2 and 1.3";

/// ring, with the fastest cipher first.
#[expect(
    deprecated,
    reason = "ring lacks post-quantum key exchange, but builds with only a C compiler"
)]
fn provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    let suites = &mut provider.cipher_suites;
    suites.sort_by_key(|suite| suite.suite() != CipherSuite::TLS13_AES_128_GCM_SHA256);
    Arc::new(provider)
}
