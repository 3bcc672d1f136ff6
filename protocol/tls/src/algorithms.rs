//! Says which algorithm or encoding of a key or signature is not supported. The libraries do not tell, so this
//! module looks for object identifiers in the DER. That decides only the wording of a refusal.

use rustls::pki_types::PrivateKeyDer;

const RSA: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x01";
const P256: &[u8] = b"\x2a\x86\x48\xce\x3d\x03\x01\x07";
const P384: &[u8] = b"\x06\x05\x2b\x81\x04\x00\x22";
/// The identifier `prime-field`, which only explicit parameters of a curve have.
const EXPLICIT_CURVE: &[u8] = b"\x2a\x86\x48\xce\x3d\x01\x01";

/// The signature algorithms that authorities use and ring does not verify.
const SIGNATURES: [(&[u8], &str); 8] = [
    (b"\x2a\x86\x48\xce\x3d\x04\x01", "ECDSA and SHA-1"),
    (b"\x2a\x86\x48\xce\x3d\x04\x03\x01", "ECDSA and SHA-224"),
    (b"\x2a\x86\x48\xce\x3d\x04\x03\x04", "ECDSA and SHA-512"),
    (b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x04", "RSA and MD5"),
    (b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x05", "RSA and SHA-1"),
    (b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0e", "RSA and SHA-224"),
    (b"\x2a\x86\x48\x86\xf7\x0d\x01\x01\x0a", "RSA-PSS and an unusual salt length or hash"),
    (b"\x2b\x65\x71", "Ed448"),
];

/// The kinds of keys that work.
pub(crate) const KEYS: &str = "ECDSA with P-256 or P-384, Ed25519, or RSA with 2,048, 3,072 or 4,096 bits";

/// The name of an unsupported signature algorithm.
pub(crate) fn signature(algorithm: &[u8]) -> &'static str {
    SIGNATURES.iter().find(|(id, _)| has(algorithm, id)).map_or("an unknown algorithm", |(_, name)| name)
}

/// What is wrong with a private key that ring refuses.
pub(crate) fn explain_key(key: &PrivateKeyDer<'_>) -> String {
    let der = key.secret_der();
    if [P256, P384, EXPLICIT_CURVE].iter().any(|id| has(der, id)) {
        return "has a key without its public part, in compressed form, or with explicit parameters: convert it \
                with 'openssl ec -param_enc named_curve -conv_form uncompressed -in OLD -out NEW'"
            .to_owned();
    }
    let is_rsa = matches!(key, PrivateKeyDer::Pkcs1(_)) || has(der, RSA);
    match modulus_bits(der).filter(|_| is_rsa) {
        Some(2048 | 3072 | 4096) => {
            "has an RSA key that is damaged, or whose exponent is below 65537: make another key".to_owned()
        }
        Some(bits @ ..2048) => format!("has an RSA key of {bits} bits, which is too short: use {KEYS}"),
        Some(bits) => format!("has an RSA key of {bits} bits, which Quorate does not support: use {KEYS}"),
        None => format!("has a kind of key that Quorate does not support: use {KEYS}"),
    }
}

/// Whether a public key has explicit parameters, or is a compressed point. Such a point is a bit string of 34
/// or 50 bytes.
pub(crate) fn is_oddly_encoded(public_key: &[u8]) -> bool {
    let compressed = [[P256, b"\x03\x22"].concat(), [P384, b"\x03\x32"].concat()];
    has(public_key, EXPLICIT_CURVE) || compressed.iter().any(|start| has(public_key, start))
}

/// The size of an RSA key, rounded to bytes. The modulus follows the version 0, and begins with a zero byte.
fn modulus_bits(der: &[u8]) -> Option<usize> {
    let bytes = der.windows(7).find_map(|window| match *window {
        [2, 1, 0, 2, 0x82, high, low] => Some(u16::from_be_bytes([high, low])),
        [2, 1, 0, 2, 0x81, bytes, _] | [2, 1, 0, 2, bytes @ 0..=0x80, ..] => Some(bytes.into()),
        _ => None,
    })?;
    Some(usize::from(bytes.saturating_sub(1)) * 8)
}

pub(crate) fn has(der: &[u8], part: &[u8]) -> bool {
    der.windows(part.len()).any(|window| window == part)
}
