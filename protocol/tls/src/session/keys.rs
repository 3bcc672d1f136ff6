//! Finds out where rustls keeps the keys of a session, so that they can be [prefetched](super::prefetch).
//!
//! rustls does not tell. But it lets the cipher suite allocate the keys, in the thread that has called it. So
//! [`aes_128`] notes the place of each new key, and the session takes these notes after it has called rustls.

use std::cell::Cell;
use std::sync::LazyLock;

use rustls::crypto::cipher::{
    AeadKey, Iv, MessageDecrypter, MessageEncrypter, Tls13AeadAlgorithm, UnsupportedOperationError,
};
use rustls::crypto::ring::cipher_suite::TLS13_AES_128_GCM_SHA256;
use rustls::{CipherSuiteCommon, ConnectionTrafficSecrets, SupportedCipherSuite, Tls13CipherSuite};

use super::prefetch::MemoryRange;

thread_local! {
    static NEW_ENCRYPTER: Cell<Option<MemoryRange>> = const { Cell::new(None) };
    static NEW_DECRYPTER: Cell<Option<MemoryRange>> = const { Cell::new(None) };
}

/// The places of a session's keys. They are empty before the handshake, and with other cipher suites.
#[derive(Default)]
pub(super) struct KeyRanges {
    pub(super) encrypter: MemoryRange,
    pub(super) decrypter: MemoryRange,
}

impl KeyRanges {
    /// Takes the places of the keys that rustls has made in this thread since the last call.
    pub(super) fn update(&mut self) {
        self.encrypter = NEW_ENCRYPTER.take().unwrap_or(self.encrypter);
        self.decrypter = NEW_DECRYPTER.take().unwrap_or(self.decrypter);
    }
}

/// AES-128-GCM of rustls and ring. The only difference is that the places of its keys are noted.
pub(crate) fn aes_128() -> SupportedCipherSuite {
    static SUITE: LazyLock<Tls13CipherSuite> = LazyLock::new(|| {
        let suite = original();
        Tls13CipherSuite { aead_alg: &NotingRanges, common: CipherSuiteCommon { ..suite.common }, ..*suite }
    });
    SupportedCipherSuite::Tls13(&SUITE)
}

fn original() -> &'static Tls13CipherSuite {
    TLS13_AES_128_GCM_SHA256.tls13().expect("it is a suite of TLS 1.3")
}

struct NotingRanges;

impl Tls13AeadAlgorithm for NotingRanges {
    fn encrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageEncrypter> {
        let encrypter = original().aead_alg.encrypter(key, iv);
        NEW_ENCRYPTER.set(Some(MemoryRange::of(&*encrypter)));
        encrypter
    }

    fn decrypter(&self, key: AeadKey, iv: Iv) -> Box<dyn MessageDecrypter> {
        let decrypter = original().aead_alg.decrypter(key, iv);
        NEW_DECRYPTER.set(Some(MemoryRange::of(&*decrypter)));
        decrypter
    }

    fn key_len(&self) -> usize {
        original().aead_alg.key_len()
    }

    fn extract_keys(
        &self,
        key: AeadKey,
        iv: Iv,
    ) -> Result<ConnectionTrafficSecrets, UnsupportedOperationError> {
        original().aead_alg.extract_keys(key, iv)
    }
}
