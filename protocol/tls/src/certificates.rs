//! Checks the certificates of a node or a client as the other side of a connection would. So an operator sees
//! a mistake on the machine where it can be corrected. Then makes the TLS configurations for connections.

use std::ops::Range;
use std::path::Path;
use std::slice;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::version::TLS13;
use rustls::{ClientConfig, NamedGroup, RootCertStore, ServerConfig};
use webpki::{EndEntityCert, KeyUsage};

use crate::algorithms::{self, KEYS};
use crate::files::{self, DAMAGED, Files, OwnFiles, wrong};
use crate::session::aes_128;
use crate::{
    ANONYMOUS, AUTHORITY, CERTIFICATE, EXPIRY_WARNING, Identity, KEY, Owner, TlsError, expiry_in_words,
};

/// The files of a node or a client, and the TLS configurations that were made from them.
pub(crate) struct Loaded {
    pub(crate) files: Files,
    /// The cluster's name, as the authority's certificate has it.
    pub(crate) domain: String,
    pub(crate) connecting: Arc<ClientConfig>,
    pub(crate) accepting: Option<Accepting>,
    /// When the certificate of this node or client is valid, in seconds since 1970; `None` if it has none.
    pub(crate) validity: Option<Range<u64>>,
    pub(crate) warning: Option<String>,
}

/// What happens to files whose certificate has expired, or is not valid yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum WhenInvalid {
    /// They are refused.
    Refuse,
    /// They are used, with a warning.
    Warn,
}

/// The TLS configurations for connections that a node accepts.
pub(crate) struct Accepting {
    /// For connections of clients, which may show a certificate.
    pub(crate) clients: Arc<ServerConfig>,
    /// For connections of other nodes, which must show a certificate.
    pub(crate) nodes: Arc<ServerConfig>,
}

impl Loaded {
    /// Checks the files. `directory` is only named in errors.
    pub(crate) fn new(
        directory: &Path,
        owner: Owner,
        files: Files,
        when_invalid: WhenInvalid,
    ) -> Result<Self, TlsError> {
        let path = directory.join(AUTHORITY);
        let authorities = files::certificates(&path, &files.authority)?;
        let domain = domain_of(&path, &authorities)?;
        let mut roots = RootCertStore::empty();
        for authority in &authorities {
            roots.add(authority.clone()).or_else(|_| wrong(&path, DAMAGED))?;
        }
        let roots = Arc::new(roots);
        let mut own = None;
        let mut validity = None;
        let mut warning = None;
        if let Some(files) = &files.own {
            let path = directory.join(CERTIFICATE);
            let mut chain = files::certificates(&path, &files.certificate)?;
            // TLS wants the own certificate first, but some authorities deliver it last.
            let first = chain.iter().position(|certificate| !is_authority(certificate)).unwrap_or(0);
            chain[..=first].rotate_right(1);
            let checked = check_names(&path, owner, &chain[0], &domain);
            if checked.is_err() && authorities.contains(&chain[0]) {
                let what = format!(
                    "must be of a node or a client, but {AUTHORITY} has the same certificate: copy both files again"
                );
                return wrong(&path, what);
            }
            checked?;
            let invalid = check_uses(&path, owner, &chain, &roots, when_invalid)?;
            validity = validity_of(&chain, &roots);
            warning = invalid.or_else(|| expires_soon(&path, &chain, &roots));
            own = Some(certified(directory, files, chain)?);
        }
        let accepting = own.as_ref().map(|own| Accepting {
            clients: accepting(&roots, own, false),
            nodes: accepting(&roots, own, true),
        });
        let connecting = connecting(&roots, own);
        Ok(Self { files, domain, connecting, accepting, validity, warning })
    }
}

/// The cluster that the authorities in a file belong to.
pub(crate) fn domain_of(path: &Path, authorities: &[CertificateDer<'_>]) -> Result<String, TlsError> {
    let mut domains = Vec::new();
    for (place, authority) in (1..).zip(authorities) {
        // Connections look for this name in the certificate of the other side, so it must be a DNS name.
        let Some(domain) =
            names(authority).into_iter().find(|name| ServerName::try_from(name.as_str()).is_ok())
        else {
            let what = match EndEntityCert::try_from(authority) {
                Ok(_) => "names no cluster".to_owned(),
                Err(error) => problem(&error),
            };
            let keep = "keep only the cluster's own CA, which has the cluster's name as a DNS name in \
                        subjectAltName, and no root above it";
            return match authorities.len() {
                1 => wrong(path, format!("{what}: {keep}")),
                all => wrong(path, format!("has {all} certificates, and number {place} {what}: {keep}")),
            };
        };
        domains.push(domain);
    }
    domains.dedup();
    match domains.as_slice() {
        [domain] => Ok(domain.clone()),
        _ => wrong(path, format!("has CAs of several clusters, {}: keep one", quoted(&domains))),
    }
}

/// Joins names for an error: `"orders" and "billing"`.
fn quoted(names: &[String]) -> String {
    names.iter().map(|name| format!("\"{name}\"")).collect::<Vec<_>>().join(" and ")
}

/// All DNS names and URIs in a certificate; none if it cannot be read.
pub(crate) fn names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok(certificate) = EndEntityCert::try_from(certificate) else { return Vec::new() };
    certificate.valid_dns_names().chain(certificate.valid_uri_names()).map(str::to_owned).collect()
}

fn is_authority(certificate: &CertificateDer<'static>) -> bool {
    let valid_at = Duration::from_secs(dates(certificate).map_or(0, |dates| dates.start));
    let (chain, valid_at) = (slice::from_ref(certificate), UnixTime::since_unix_epoch(valid_at));
    verify(chain, &RootCertStore::empty(), KeyUsage::client_auth(), valid_at)
        == Err(webpki::Error::CaUsedAsEndEntity)
}

/// How to get another certificate like this one. Only an authority that Quorate has made can use its command.
fn renewal(certificate: &CertificateDer<'_>) -> &'static str {
    match algorithms::has(certificate, b"Quorate authority ") {
        true => "make another with 'quorate-server certificates issue'",
        false => "get another from your CA",
    }
}

/// Checks that a node or client can use its own certificate. `chain` also has the intermediate certificates
/// between it and the authority. Returns a warning if the certificate is used although it is not valid now.
fn check_uses(
    path: &Path,
    owner: Owner,
    chain: &[CertificateDer<'static>],
    roots: &RootCertStore,
    when_invalid: WhenInvalid,
) -> Result<Option<String>, TlsError> {
    let mut usages = vec![KeyUsage::client_auth()];
    if matches!(owner, Owner::Node(_)) {
        usages.push(KeyUsage::server_auth());
    }
    let mut invalid = None;
    for usage in usages {
        let checked = verify_now(chain, roots, usage, when_invalid);
        invalid = checked.or_else(|error| wrong(path, explain(&error, &chain[0])))?.or(invalid);
    }
    Ok(invalid.map(|error| format!("{} {}", path.display(), explain(&error, &chain[0]))))
}

/// Checks a certificate for one usage, such as opening connections. If its only problem is that it has
/// expired or is not valid yet, and `when_invalid` allows that, returns the problem as a value.
fn verify_now(
    chain: &[CertificateDer<'static>],
    roots: &RootCertStore,
    usage: KeyUsage,
    when_invalid: WhenInvalid,
) -> Result<Option<webpki::Error>, webpki::Error> {
    use webpki::Error::{CertExpired, CertNotValidYet};
    let Err(error) = verify(chain, roots, usage, UnixTime::now()) else { return Ok(None) };
    let valid_at = match &error {
        CertExpired { not_after, .. } => Some(*not_after),
        CertNotValidYet { not_before, .. } => Some(*not_before),
        _ => None,
    };
    let Some(valid_at) = valid_at.filter(|_| when_invalid == WhenInvalid::Warn) else { return Err(error) };
    // The wrong date could hide other faults, so the check is repeated for a time at which this certificate
    // is valid. Wrong dates of other certificates in the chain are tolerated in that check.
    match verify(chain, roots, usage, valid_at) {
        Ok(()) | Err(CertExpired { .. } | CertNotValidYet { .. }) => Ok(Some(error)),
        Err(other) => Err(other),
    }
}

fn check_names(
    path: &Path,
    owner: Owner,
    certificate: &CertificateDer<'static>,
    domain: &str,
) -> Result<(), TlsError> {
    EndEntityCert::try_from(certificate).or_else(|error| wrong(path, explain(&error, certificate)))?;
    let (names, renewal) = (names(certificate), renewal(certificate));
    let needed = match owner {
        Owner::Node(node) => format!("DNS:{}, DNS:{domain}", Identity::Node(node).name(domain)),
        Owner::Client | Owner::Anonymous => format!("URI:{}", Identity::Client("NAME".into()).name(domain)),
    };
    let small: Vec<_> = names.iter().map(|name| name.to_ascii_lowercase()).collect();
    let what = match (owner, Identity::find(&names, domain)) {
        (Owner::Anonymous, Some(Identity::Client(name))) if name != ANONYMOUS => {
            format!("names the user \"{name}\", and not \"{ANONYMOUS}\"")
        }
        // A node's certificate names no user either.
        (Owner::Client | Owner::Anonymous, Some(_)) => return Ok(()),
        (Owner::Node(node), Some(Identity::Node(named))) if named == node => {
            // A side that connects checks that the certificate has the cluster's name, whichever node
            // answers.
            if names.iter().any(|name| name == domain) {
                return Ok(());
            }
            format!(
                "names the node, but lacks the DNS name of the cluster, \"{domain}\" in small letters: {renewal}"
            )
        }
        (Owner::Node(node), Some(Identity::Node(named))) => {
            format!("is the certificate of node {named}, and this is node {node}: correct --id, or {renewal}")
        }
        (Owner::Node(node), Some(identity)) => {
            format!("is the certificate of {identity}, and this is node {node}: {renewal}")
        }
        (_, None) if Identity::find(&small, &domain.to_ascii_lowercase()).is_some() => format!(
            "names {}, and {AUTHORITY} \"{domain}\", but only a client's own name may have capitals: get \
             certificates with small letters",
            quoted(&names)
        ),
        (_, None) if names.is_empty() => {
            format!("names no node and no client, as its subjectAltName lacks {needed}: {renewal}")
        }
        (_, None) if small.iter().any(|name| format!(".{name}").ends_with(&format!(".{domain}"))) => format!(
            "names {}, but no node and no client, as its subjectAltName needs {needed}: {renewal}",
            quoted(&names)
        ),
        (_, None) => format!(
            "names {}, but {AUTHORITY} is of the cluster \"{domain}\": use files of one cluster, with {needed} \
             in subjectAltName",
            quoted(&names)
        ),
    };
    wrong(path, what)
}

fn verify(
    chain: &[CertificateDer<'static>],
    roots: &RootCertStore,
    usage: KeyUsage,
    at: UnixTime,
) -> Result<(), webpki::Error> {
    let certificate = EndEntityCert::try_from(&chain[0])?;
    let algorithms = provider().signature_verification_algorithms.all;
    certificate.verify_for_usage(algorithms, &roots.roots, &chain[1..], at, usage, None, None)?;
    Ok(())
}

/// What is wrong with the file of the certificate `own`, and what to do.
fn explain(error: &webpki::Error, own: &CertificateDer<'static>) -> String {
    use webpki::Error::{CertExpired, CertNotValidYet, UnknownIssuer};
    let (problem, renewal) = (problem(error), renewal(own));
    match error {
        CertExpired { time, .. } | CertNotValidYet { time, .. }
            if dates(own).is_some_and(|dates| dates.contains(&time.as_secs())) =>
        {
            format!("has an intermediate certificate that {problem}: {renewal}")
        }
        CertNotValidYet { .. } => format!("{problem}: check the clock of this machine, or {renewal}"),
        UnknownIssuer => {
            format!("{problem}: use files of one CA, or append the intermediate certificates that lead to it")
        }
        _ => format!("{problem}: {renewal}"),
    }
}

fn problem(error: &webpki::Error) -> String {
    use webpki::Error as Found;
    match error {
        Found::CertExpired { .. } => "has expired".into(),
        Found::CertNotValidYet { .. } => "is not valid yet".into(),
        Found::UnknownIssuer => format!("is of another CA than {AUTHORITY}"),
        Found::InvalidSignatureForPublicKey => format!(
            "is of another CA than {AUTHORITY} with the same name, or of one with an RSA key of fewer \
             than 2,048 bits"
        ),
        Found::UnsupportedSignatureAlgorithmContext(found) => format!(
            "is signed with {}, which Quorate does not support, unlike ECDSA or RSA with SHA-256",
            algorithms::signature(&found.signature_algorithm_id)
        ),
        Found::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            format!("is of a CA whose key is not {KEYS}")
        }
        Found::RequiredEkuNotFoundContext(_) | Found::EmptyEkuExtension => {
            "is for another use, as its extendedKeyUsage and that of each intermediate certificate need \
             clientAuth, and for a node also serverAuth"
                .into()
        }
        Found::CaUsedAsEndEntity => "is the certificate of a CA, and not of a node or a client".into(),
        Found::EndEntityUsedAsCa | Found::PathLenConstraintViolated => {
            "has an intermediate certificate that basicConstraints do not allow to sign".into()
        }
        Found::NameConstraintViolation => "has a name that the nameConstraints of its CA forbid".into(),
        Found::UnsupportedCriticalExtension => "has a critical extension that Quorate does not know".into(),
        Found::UnsupportedCertVersion => "is not of X.509 version 3, so it has no subjectAltName".into(),
        _ => "is damaged, or of a kind that Quorate does not support".into(),
    }
}

/// When a certificate and its intermediate certificates are all valid, in seconds since 1970.
fn validity_of(chain: &[CertificateDer<'static>], roots: &RootCertStore) -> Option<Range<u64>> {
    let needed = intermediates_in_use(chain, roots).unwrap_or_else(|| chain[1..].to_vec());
    let all = chain[..1].iter().chain(&needed).filter_map(dates);
    all.reduce(|one, other| one.start.max(other.start)..one.end.min(other.end))
}

/// The intermediate certificates that lead to an authority; `None` if the chain is not valid now. A file may
/// have further ones, whose dates do not matter.
fn intermediates_in_use(
    chain: &[CertificateDer<'static>],
    roots: &RootCertStore,
) -> Option<Vec<CertificateDer<'static>>> {
    let certificate = EndEntityCert::try_from(&chain[0]).ok()?;
    let (algorithms, usage) = (provider().signature_verification_algorithms.all, KeyUsage::client_auth());
    let path = certificate.verify_for_usage(
        algorithms,
        &roots.roots,
        &chain[1..],
        UnixTime::now(),
        usage,
        None,
        None,
    );
    Some(path.ok()?.intermediate_certificates().map(|certificate| certificate.der().into_owned()).collect())
}

/// When one certificate is valid, in seconds since 1970.
pub(crate) fn dates(certificate: &CertificateDer<'static>) -> Option<Range<u64>> {
    // `webpki` reports the dates only in its errors. So the certificate is verified for a time in the far past
    // and one in the far future. No authority is needed, because the dates are checked first.
    let error_at = |time| {
        let (chain, time) = (slice::from_ref(certificate), UnixTime::since_unix_epoch(time));
        verify(chain, &RootCertStore::empty(), KeyUsage::client_auth(), time).err()
    };
    let webpki::Error::CertExpired { not_after, .. } = error_at(Duration::MAX)? else { return None };
    match error_at(Duration::ZERO) {
        Some(webpki::Error::CertNotValidYet { not_before, .. }) => {
            Some(not_before.as_secs()..not_after.as_secs())
        }
        _ => Some(0..not_after.as_secs()),
    }
}

/// Fails if a certificate has expired or is not valid yet, whatever its authority.
pub(crate) fn check_dates(path: &Path, certificate: &CertificateDer<'static>) -> Result<(), TlsError> {
    use webpki::Error::{CertExpired, CertNotValidYet};
    let chain = slice::from_ref(certificate);
    match verify(chain, &RootCertStore::empty(), KeyUsage::client_auth(), UnixTime::now()) {
        Err(error @ (CertExpired { .. } | CertNotValidYet { .. })) => {
            wrong(path, explain(&error, certificate))
        }
        _ => Ok(()),
    }
}

pub(crate) fn expires_soon(
    path: &Path,
    chain: &[CertificateDer<'static>],
    roots: &RootCertStore,
) -> Option<String> {
    let now = UnixTime::now().as_secs();
    let later = UnixTime::since_unix_epoch(Duration::from_secs(now) + EXPIRY_WARNING);
    match verify(chain, roots, KeyUsage::client_auth(), later) {
        Err(webpki::Error::CertExpired { not_after, .. }) => {
            let left = Duration::from_secs(not_after.as_secs().saturating_sub(now));
            Some(format!("{} {}: {}", path.display(), expiry_in_words(left), renewal(&chain[0])))
        }
        _ => None,
    }
}

/// Combines a certificate with its private key. Fails if they do not belong together.
fn certified(
    directory: &Path,
    own: &OwnFiles,
    chain: Vec<CertificateDer<'static>>,
) -> Result<Arc<CertifiedKey>, TlsError> {
    let path = directory.join(KEY);
    let key = files::key(&path, &own.key)?;
    let is_odd = EndEntityCert::try_from(&chain[0])
        .is_ok_and(|certificate| algorithms::is_oddly_encoded(&certificate.subject_public_key_info()));
    CertifiedKey::from_der(chain, key.clone_key(), &provider()).map(Arc::new).or_else(|error| match error {
        rustls::Error::InconsistentKeys(_) if is_odd => wrong(
            &directory.join(CERTIFICATE),
            format!("has its key in compressed form, or with explicit parameters: get another for {KEY} as it is now"),
        ),
        rustls::Error::InconsistentKeys(_) => {
            wrong(&path, format!("does not belong to {CERTIFICATE}: copy both files from one place"))
        }
        _ => wrong(&path, algorithms::explain_key(&key)),
    })
}

/// The encryption algorithms of the library ring. None of them resists quantum computers, but ring builds
/// with a C compiler alone. AES with 128 bits comes first, because it takes less time for each message.
///
/// The key exchange with P-384 is left out: rustls prefers it in any order, and it stops a node's event loop
/// for more than a millisecond for each connection. TLS 1.3 demands P-256 of every peer (RFC 8446, §9.1).
#[allow(deprecated, reason = "only because ring has no post-quantum algorithms")]
pub(crate) fn provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    provider.cipher_suites.retain(|suite| *suite != aes_128());
    provider.cipher_suites.insert(0, aes_128());
    provider.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
    Arc::new(provider)
}

fn connecting(roots: &Arc<RootCertStore>, own: Option<Arc<CertifiedKey>>) -> Arc<ClientConfig> {
    let config = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .expect("the provider knows TLS 1.3")
        .with_root_certificates(roots.clone());
    let mut config = match own {
        Some(own) => config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own))),
        None => config.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    Arc::new(config)
}

fn accepting(
    roots: &Arc<RootCertStore>,
    own: &Arc<CertifiedKey>,
    demands_certificate: bool,
) -> Arc<ServerConfig> {
    let verifier = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider());
    let verifier = if demands_certificate { verifier } else { verifier.allow_unauthenticated() };
    let mut config = ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&TLS13])
        .expect("the provider knows TLS 1.3")
        .with_client_cert_verifier(verifier.build().expect("there is a CA"))
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(own.clone())));
    config.send_tls13_tickets = 0;
    Arc::new(config)
}

#[cfg(test)]
mod tests {
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, date_time_ymd};

    use super::*;

    /// The settings of a certificate that is valid from the start of one year to the start of another.
    fn valid(name: &str, years: Range<i32>, is_ca: IsCa) -> CertificateParams {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.not_before = date_time_ymd(years.start, 1, 1);
        params.not_after = date_time_ymd(years.end, 1, 1);
        params.is_ca = is_ca;
        params
    }

    fn start_of(year: i32) -> u64 {
        date_time_ymd(year, 1, 1).unix_timestamp().try_into().unwrap()
    }

    #[test]
    fn a_certificate_is_valid_only_while_the_intermediate_one_that_it_needs_is() {
        let authority = |name, years| valid(name, years, IsCa::Ca(BasicConstraints::Unconstrained));
        let [root_key, middle_key, key] = [(); 3].map(|()| KeyPair::generate().unwrap());
        let (root, middle) = (authority("root", 2000..2300), authority("middle", 2010..2100));
        let mut roots = RootCertStore::empty();
        roots.add(root.self_signed(&root_key).unwrap().into()).unwrap();
        let root = Issuer::new(root, &root_key);
        let own = valid("own", 2020..2200, IsCa::NoCa);
        let chain = [
            own.signed_by(&key, &Issuer::from_params(&middle, &middle_key)),
            authority("unused", 2001..2002).signed_by(&key, &root),
            middle.signed_by(&middle_key, &root),
        ];
        let chain = chain.map(|certificate| certificate.unwrap().into());
        assert_eq!(validity_of(&chain, &roots), Some(start_of(2020)..start_of(2100)));
        let later = UnixTime::since_unix_epoch(Duration::from_secs(start_of(2150)));
        let error = verify(&chain, &roots, KeyUsage::client_auth(), later).unwrap_err();
        let told = "has an intermediate certificate that has expired: get another from your CA";
        assert_eq!(explain(&error, &chain[0]), told);
    }
}
