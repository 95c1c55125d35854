//! The TLS client, based on `rustls` with `ring`. It needs no system library such as OpenSSL, and
//! supports TLS 1.2 and newer. Without the feature `tls`, only plain HTTP is available.

#[cfg(feature = "tls")]
use std::path::Path;
use std::path::PathBuf;

/// The paths of the certificate files, all in PEM format.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// The CA certificates to trust, or `None` for the system's CAs.
    pub ca: Option<PathBuf>,
    /// The client certificate, followed by its chain. Requires `key`.
    pub certificate: Option<PathBuf>,
    /// The private key of the client certificate.
    pub key: Option<PathBuf>,
}

impl Files {
    /// Returns all paths that are read, including those of the system's CAs if they are used.
    pub fn all(&self) -> Vec<PathBuf> {
        let named = [&self.ca, &self.certificate, &self.key].into_iter().flatten().cloned();
        #[cfg(feature = "tls")]
        let named = {
            let system = self.ca.is_none().then(openssl_probe::probe).into_iter();
            named.chain(
                system.flat_map(|system| system.cert_file.into_iter().chain(system.cert_dir)),
            )
        };
        named.collect()
    }
}

/// The reason why TLS cannot be set up.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// A file is missing, is not PEM, or has no usable contents.
    #[error("cannot use {}: {why}", file.display())]
    File {
        /// The path of the file.
        file: PathBuf,
        /// What is wrong with the file.
        why: String,
    },
    /// Only one of the certificate and its key is set.
    #[error(
        "cannot use a client certificate: both a certificate and a key are needed, but only one is set"
    )]
    Half,
    /// No CA is configured, and the system has none.
    #[error(
        "cannot find any CA certificates: install the package ca-certificates, or set SSL_CERT_FILE"
    )]
    Nobody,
    /// The program was built without TLS support.
    #[cfg(not(feature = "tls"))]
    #[error("cannot use https: this woodward binary was built without the `tls` feature")]
    LeftOut,
}

#[cfg(feature = "tls")]
pub mod real {
    use std::io;
    use std::sync::Arc;

    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpStream;
    use tokio_rustls::TlsConnector;
    use tokio_rustls::client::TlsStream;
    use tokio_rustls::rustls::client::danger::{
        HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
    };
    use tokio_rustls::rustls::client::{Resumption, WebPkiServerVerifier, verify_server_name};
    use tokio_rustls::rustls::crypto::ring;
    use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
    use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
    use tokio_rustls::rustls::server::ParsedCertificate;
    use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
    use tokio_rustls::rustls::{
        CertificateError, ClientConfig, DigitallySignedStruct, Error, InconsistentKeys,
        RootCertStore, SignatureScheme,
    };
    use woodward_model::util::values::encoding;
    use x509_cert::der::asn1::BitStringRef;
    use x509_cert::der::{AnyRef, Decode, Encode, Tag, Tagged};

    use super::{Files, Path, TlsError};
    use crate::settings;

    /// A TLS client configuration: the trusted CAs and the client certificate. Cheap to clone.
    #[derive(Clone)]
    pub struct Tls {
        connector: TlsConnector,
        /// The configured certificates, each with its expiry in milliseconds since 1970.
        expiries: Vec<(String, u64)>,
        cas: Arc<[Link]>,
    }

    /// A certificate as a link of a chain. `rustls` checks these fields, but does not expose them.
    struct Link {
        issuer: Vec<u8>,
        subject: Vec<u8>,
        public_key: Vec<u8>,
        signed_part: Vec<u8>,
        signature: Vec<u8>,
        /// When it expires, in milliseconds since 1970.
        not_after: u64,
    }

    impl Link {
        /// Reads only the fields that it needs, because a full parser rejects certificates that TLS
        /// accepts.
        fn of(certificate: &CertificateDer<'_>) -> Option<Link> {
            let whole = Vec::<AnyRef<'_>>::from_der(certificate).ok()?;
            let fields: Vec<AnyRef<'_>> = whole.first()?.decode_as().ok()?;
            // The first sequence is the signature algorithm (RFC 5280, section 4.1).
            let mut sequences = fields.iter().filter(|field| field.tag() == Tag::Sequence).skip(1);
            let issuer = sequences.next()?;
            let validity = sequences.next()?;
            let subject = sequences.next()?;
            let key_info: Vec<AnyRef<'_>> = sequences.next()?.decode_as().ok()?;
            let bits = |field: &AnyRef<'_>| {
                Some(field.decode_as::<BitStringRef<'_>>().ok()?.raw_bytes().to_vec())
            };

            let times: Vec<AnyRef<'_>> = validity.decode_as().ok()?;
            let end = x509_cert::time::Time::from_der(&times.get(1)?.to_der().ok()?).ok()?;
            Some(Link {
                issuer: issuer.value().to_vec(),
                subject: subject.value().to_vec(),
                public_key: bits(key_info.get(1)?)?,
                signed_part: whole.first()?.to_der().ok()?,
                signature: bits(whole.get(2)?)?,
                not_after: end.to_unix_duration().as_millis().try_into().ok()?,
            })
        }

        /// The name alone does not show that, because a new CA often has the name of the one that
        /// it replaces.
        fn has_issued(&self, other: &Link) -> bool {
            let mut algorithms =
                ring::default_provider().signature_verification_algorithms.all.iter();
            self.subject == other.issuer
                && algorithms.any(|it| {
                    it.verify_signature(&self.public_key, &other.signed_part, &other.signature)
                        .is_ok()
                })
        }
    }

    /// Returns when the chain of a certificate expires. Only its issuers count, each with its
    /// newest certificate, because servers and bundles keep certificates that have been
    /// replaced.
    fn chain_expiry<'c>(leaf: &'c Link, sent: &'c [Link], cas: &'c [Link]) -> u64 {
        let issuer = |of: &Link, among: &'c [Link]| {
            among.iter().filter(|link| link.has_issued(of)).max_by_key(|link| link.not_after)
        };

        let mut link = leaf;
        let mut expiry = leaf.not_after;
        for _ in 0..=sent.len() {
            if let Some(ca) = issuer(link, cas) {
                return expiry.min(ca.not_after);
            }
            let Some(next) = issuer(link, sent) else { break };
            link = next;
            expiry = expiry.min(next.not_after);
        }

        expiry
    }

    impl std::fmt::Debug for Tls {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("Tls")
        }
    }

    impl Tls {
        /// Loads the configuration from `files`.
        pub fn open(files: &Files) -> Result<Tls, TlsError> {
            let mut roots = RootCertStore::empty();
            let mut configured_cas = Vec::new();
            match &files.ca {
                Some(ca) => {
                    for certificate in certificates(ca)? {
                        configured_cas.push(certificate.clone());
                        roots.add(certificate).map_err(|error| unusable(ca, error))?;
                    }
                }
                None => {
                    // This crate knows where each distribution keeps its CAs, and honors
                    // SSL_CERT_FILE and SSL_CERT_DIR.
                    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
                }
            }

            // A bundle may still contain the CA that its newest one has replaced.
            let mut expiries = Vec::new();
            let cas: Arc<[Link]> = configured_cas.iter().filter_map(Link::of).collect();
            let newest = cas.iter().map(|ca| ca.not_after).max();
            if let Some(ca) = &files.ca
                && let Some(newest) = newest
            {
                expiries.push((format!("the CA certificate {}", ca.display()), newest));
            }

            let provider = Arc::new(ring::default_provider());
            let usual =
                WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone());
            let standard = usual.build().map_err(|_| TlsError::Nobody)?;
            let config = ClientConfig::builder_with_provider(provider.clone())
                .with_safe_default_protocol_versions()
                .map_err(|error| unusable(Path::new("ring"), error))?
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(Verifier { standard, configured_cas }));

            let config = match (&files.certificate, &files.key) {
                (Some(certificate), Some(key)) => {
                    let presented = certificates(certificate)?;
                    let links: Vec<Link> = presented.iter().filter_map(Link::of).collect();
                    let first = links.iter().map(|link| link.not_after).min();
                    let first = first
                        .ok_or_else(|| unusable(certificate, "it is not an X.509 certificate"))?;
                    expiries.push((format!("the certificate {}", certificate.display()), first));
                    let chain = chain_expiry(&links[0], &links[1..], &cas);
                    if expiries.iter().all(|(_, expiry)| chain < *expiry) {
                        expiries.push((
                            format!("the certificate chain of {}", certificate.display()),
                            chain,
                        ));
                    }

                    let secret = provider.key_provider.load_private_key(private_key(key)?);
                    let pair =
                        CertifiedKey::new(presented, secret.map_err(|error| unusable(key, error))?);
                    // Only a definite mismatch is an error. A version 1 certificate, which
                    // `openssl x509` creates if there are no extensions, cannot be compared with
                    // its key, but etcd accepts it.
                    if let Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) =
                        pair.keys_match()
                    {
                        return Err(unusable(
                            key,
                            format!(
                                "the key does not match the certificate {}",
                                certificate.display()
                            ),
                        ));
                    }
                    config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)))
                }
                (None, None) => config.with_no_client_auth(),
                _ => return Err(TlsError::Half),
            };
            Ok(Tls { connector: Arc::new(config).into(), expiries, cas })
        }

        /// Describes the configured certificates, each with its expiry in milliseconds since 1970.
        pub fn expiries(&self) -> Vec<(String, u64)> {
            self.expiries.clone()
        }

        /// Returns when a server's certificate chain expires or has expired, in milliseconds since
        /// 1970.
        pub async fn server_expiry(&self, host: &str, stream: TcpStream) -> Option<u64> {
            let mut stream = match self.clone().without_resumption().connect(host, stream).await {
                Ok(stream) => stream,
                Err(error) => {
                    return match error.get_ref()?.downcast_ref::<Error>()? {
                        Error::InvalidCertificate(CertificateError::ExpiredContext {
                            not_after,
                            ..
                        }) => Some(not_after.as_secs() * 1000),
                        _ => None,
                    };
                }
            };

            // The handshake has succeeded, so it did not need a certificate that has expired.
            let now = UnixTime::now().as_secs() * 1000;
            let links = stream.get_ref().1.peer_certificates()?.iter().filter_map(Link::of);
            let links: Vec<Link> = links.filter(|link| link.not_after >= now).collect();
            let expiry =
                links.split_first().map(|(leaf, sent)| chain_expiry(leaf, sent, &self.cas));

            // An orderly end only spares the server a warning.
            let _ = stream.shutdown().await;
            expiry
        }

        /// Returns a client that accepts any server certificate.
        pub fn unverified() -> Result<Tls, TlsError> {
            let provider = Arc::new(ring::default_provider());
            let verifier =
                AcceptAny(provider.signature_verification_algorithms.supported_schemes());
            let config = ClientConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .map_err(|error| unusable(Path::new("ring"), error))?
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(verifier));
            Ok(Tls {
                connector: Arc::new(config.with_no_client_auth()).into(),
                expiries: Vec::new(),
                cas: Arc::default(),
            })
        }

        /// Returns a client that verifies the certificate on every connection. A resumed session
        /// would hide a certificate that has expired or been replaced.
        pub fn without_resumption(self) -> Tls {
            let mut config = ClientConfig::clone(self.connector.config());
            config.resumption = Resumption::disabled();
            Tls { connector: Arc::new(config).into(), ..self }
        }

        /// Performs the TLS handshake. The server's certificate must be valid for `host`, a name or
        /// an IP address.
        pub async fn connect(
            &self,
            host: &str,
            stream: TcpStream,
        ) -> io::Result<TlsStream<TcpStream>> {
            let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
            self.connector.connect(name, stream).await
        }
    }

    /// Verifies server certificates as usual, but also accepts a server certificate that is itself
    /// one of the configured CAs.
    ///
    /// Some sites create one self-signed certificate for a server and trust only that one, and
    /// `openssl req -x509` marks it as a CA.
    #[derive(Debug)]
    struct Verifier {
        standard: Arc<WebPkiServerVerifier>,
        configured_cas: Vec<CertificateDer<'static>>,
    }

    impl ServerCertVerifier for Verifier {
        fn verify_server_cert(
            &self,
            presented: &CertificateDer<'_>,
            intermediates: &[CertificateDer<'_>],
            name: &ServerName<'_>,
            ocsp: &[u8],
            now: UnixTime,
        ) -> Result<ServerCertVerified, Error> {
            match self.standard.verify_server_cert(presented, intermediates, name, ocsp, now) {
                // The validity period has already been checked when this error is returned.
                Err(Error::InvalidCertificate(CertificateError::Other(why)))
                    if why.to_string() == "CaUsedAsEndEntity"
                        && self.configured_cas.iter().any(|own| own == presented) =>
                {
                    verify_server_name(&ParsedCertificate::try_from(presented)?, name)?;
                    Ok(ServerCertVerified::assertion())
                }
                other => other,
            }
        }

        fn verify_tls12_signature(
            &self,
            message: &[u8],
            presented: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.standard.verify_tls12_signature(message, presented, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            presented: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.standard.verify_tls13_signature(message, presented, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.standard.supported_verify_schemes()
        }
    }

    /// Accepts any server. Signatures are not checked either, because they prove nothing about a
    /// certificate that anyone could have made. The field lists the signature schemes to offer.
    #[derive(Debug)]
    struct AcceptAny(Vec<SignatureScheme>);

    impl ServerCertVerifier for AcceptAny {
        fn verify_server_cert(
            &self,
            _: &CertificateDer<'_>,
            _: &[CertificateDer<'_>],
            _: &ServerName<'_>,
            _: &[u8],
            _: UnixTime,
        ) -> Result<ServerCertVerified, Error> {
            Ok(ServerCertVerified::assertion())
        }

        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Ok(HandshakeSignatureValid::assertion())
        }

        fn verify_tls13_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Ok(HandshakeSignatureValid::assertion())
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.0.clone()
        }
    }

    /// Explains why the handshake with the server `name` failed. Returns `None` if the cause is not
    /// in TLS.
    pub fn describe_handshake_error(error: &io::Error, name: &str) -> Option<String> {
        use CertificateError::*;
        let why = match error.get_ref()?.downcast_ref::<Error>()? {
            Error::InvalidCertificate(why) => why,
            Error::InvalidMessage(_) => return Some("the response is not TLS".to_owned()),
            other => return Some(format!("the TLS handshake failed: {other}")),
        };
        Some(match why {
            Expired | ExpiredContext { .. } => "the certificate has expired".to_owned(),
            NotValidYet | NotValidYetContext { .. } => {
                "the certificate is not valid yet".to_owned()
            }
            NotValidForName | NotValidForNameContext { .. } => {
                format!("the certificate is not valid for the name {name}")
            }
            UnknownIssuer => "the certificate has an unknown issuer".to_owned(),
            Other(why) if why.to_string() == "CaUsedAsEndEntity" => {
                "the certificate has an unknown issuer: it is self-signed or belongs to a CA"
                    .to_owned()
            }
            other => format!("the certificate is invalid: {other}"),
        })
    }

    fn unusable(file: &Path, error: impl std::fmt::Display) -> TlsError {
        TlsError::File { file: file.to_owned(), why: error.to_string() }
    }

    fn pem_error(file: &Path, error: pem::Error) -> TlsError {
        match error {
            // The message of this error is an unreadable list of bytes.
            pem::Error::MissingSectionEnd { .. } => unusable(file, "the file is truncated"),
            error => unusable(file, error),
        }
    }

    /// Reads a PEM file. Anything may surround its sections, such as the zero byte that ends a
    /// string in C.
    fn read(file: &Path) -> Result<String, TlsError> {
        let bytes = settings::file::read(file).map_err(|error| unusable(file, error))?;
        encoding::decode_with_zero_bytes(&bytes).map_err(|error| unusable(file, error))
    }

    /// Explains why a file lacks the wanted section. Its encoding is the cause if it is not text.
    fn lacks_section(file: &Path, text: &str, why: impl std::fmt::Display) -> TlsError {
        match encoding::refuse_zero_bytes(text.as_bytes()) {
            Ok(()) => unusable(file, why),
            Err(cause) => unusable(file, format!("{why}; {cause}")),
        }
    }

    /// Reads all certificates in a PEM file.
    pub fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let text = read(file)?;
        let all: Vec<_> = CertificateDer::pem_slice_iter(text.as_bytes())
            .collect::<Result<_, _>>()
            .map_err(|error| pem_error(file, error))?;
        if all.is_empty() {
            return Err(lacks_section(file, &text, "it contains no certificate"));
        }
        Ok(all)
    }

    /// Reads the private key in a PEM file.
    pub fn private_key(file: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
        let text = read(file)?;
        PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| {
            if text.contains("ENCRYPTED") {
                unusable(
                    file,
                    "the key is encrypted; remove its password with `openssl pkey -in FILE`",
                )
            } else if matches!(error, pem::Error::NoItemsFound) {
                lacks_section(file, &text, error)
            } else {
                pem_error(file, error)
            }
        })
    }
}

#[cfg(not(feature = "tls"))]
pub mod real {
    use std::convert::Infallible;
    use std::io;

    use tokio::net::TcpStream;

    use super::{Files, TlsError};

    /// A placeholder for builds without TLS support. It cannot be constructed.
    #[derive(Clone, Debug)]
    pub struct Tls(Infallible);

    impl Tls {
        /// Always fails, because TLS support is not built in.
        pub fn open(_: &Files) -> Result<Tls, TlsError> {
            Err(TlsError::LeftOut)
        }

        /// Cannot be called, because no `Tls` value exists.
        pub async fn connect(&self, _: &str, _: TcpStream) -> io::Result<TcpStream> {
            match self.0 {}
        }

        /// Cannot be called, because no `Tls` value exists.
        pub fn expiries(&self) -> Vec<(String, u64)> {
            match self.0 {}
        }

        /// Cannot be called, because no `Tls` value exists.
        pub async fn server_expiry(&self, _: &str, _: TcpStream) -> Option<u64> {
            match self.0 {}
        }
    }
}

pub use real::Tls;

#[cfg(all(test, feature = "tls"))]
mod tests {
    use super::*;

    #[test]
    fn zero_bytes_are_an_error_only_in_a_file_without_a_section() {
        let file = tempfile::NamedTempFile::new().expect("a file can be made");
        let section = |name| format!("-----BEGIN {name}-----\nMIIB\n-----END {name}-----\n");
        let text = section("CERTIFICATE") + &section("PRIVATE KEY");
        let errors = |bytes: Vec<u8>| {
            std::fs::write(&file, bytes).expect("a file can be written");
            [real::certificates(file.path()).err(), real::private_key(file.path()).err()]
        };

        for error in errors(format!("{text}\0").into_bytes()) {
            assert!(error.is_none(), "{error:?}");
        }
        for error in errors(text.encode_utf16().flat_map(u16::to_le_bytes).collect()) {
            let message = error.expect("it is refused").to_string();
            assert!(message.ends_with("UTF-16 without a byte order mark"), "{message}");
        }
    }

    #[test]
    fn an_invalid_certificate_file_is_reported_with_its_path() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let empty = dir.path().join("empty.pem");
        std::fs::write(&empty, "").expect("a file can be written");
        let gone = dir.path().join("gone.pem");
        let half = dir.path().join("half.pem");
        std::fs::write(&half, "-----BEGIN CERTIFICATE-----\nMIIB\n")
            .expect("a file can be written");
        let message =
            Tls::open(&Files { ca: Some(half), ..Files::default() }).expect_err("it is refused");
        assert!(message.to_string().ends_with("/half.pem: the file is truncated"), "{message}");
        for (files, file) in [
            (Files { ca: Some(gone.clone()), ..Files::default() }, &gone),
            (Files { ca: Some(empty.clone()), ..Files::default() }, &empty),
        ] {
            let message = Tls::open(&files).expect_err("it is refused").to_string();
            assert!(message.starts_with(&format!("cannot use {}: ", file.display())), "{message}");
        }
    }
}
