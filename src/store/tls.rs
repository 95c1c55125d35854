//! TLS for those who ask others, by `rustls` with `ring`: no system library, no version of OpenSSL to be found at run time,
//! and nothing older than TLS 1.2. Behind the feature `tls`; without it only plain places can be asked.

#[cfg(feature = "tls")]
use std::path::Path;
use std::path::PathBuf;

/// Where certificates are; all PEM.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Files {
    /// Who may vouch for the other side; `None`: whom this system trusts.
    pub ca: Option<PathBuf>,
    /// Shown to the other side, with those behind it; needs `key`.
    pub certificate: Option<PathBuf>,
    /// Its private key.
    pub key: Option<PathBuf>,
}

impl Files {
    /// All that are read.
    pub(crate) fn all(&self) -> Vec<PathBuf> {
        let named = [&self.ca, &self.certificate, &self.key].into_iter().flatten().cloned();
        #[cfg(feature = "tls")]
        let named = {
            let system = self.ca.is_none().then(openssl_probe::probe).into_iter();
            named.chain(system.flat_map(|system| system.cert_file.into_iter().chain(system.cert_dir)))
        };
        named.collect()
    }
}

/// Why TLS cannot be set up.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsError {
    /// A file is no PEM, is not there, has nothing of use.
    #[error("cannot use {}: {why}", file.display())]
    File {
        /// Path of the file.
        file: PathBuf,
        /// The cause, in a clause.
        why: String,
    },
    /// A certificate without its key, or the other way round.
    #[error("cannot use a client certificate: both a certificate and a key are needed, but only one is set")]
    Half,
    /// Nobody is named whom to trust, and the system names nobody.
    #[error("cannot find any CA certificates: install the package ca-certificates, or set SSL_CERT_FILE")]
    Nobody,
    /// It was left out when this program was built.
    #[cfg(not(feature = "tls"))]
    #[error("cannot use https: this woodward was built without the feature tls")]
    LeftOut,
}

#[cfg(feature = "tls")]
pub(crate) mod real {
    use std::io;
    use std::sync::Arc;

    use tokio::net::TcpStream;
    use tokio_rustls::TlsConnector;
    use tokio_rustls::client::TlsStream;
    use tokio_rustls::rustls::client::danger::{
        HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
    };
    use tokio_rustls::rustls::client::{WebPkiServerVerifier, verify_server_name};
    use tokio_rustls::rustls::crypto::ring;
    use tokio_rustls::rustls::pki_types::pem::{self, PemObject};
    use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
    use tokio_rustls::rustls::server::ParsedCertificate;
    use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
    use tokio_rustls::rustls::{
        CertificateError, ClientConfig, DigitallySignedStruct, Error, InconsistentKeys, RootCertStore,
        SignatureScheme,
    };

    use super::{Files, Path, TlsError};
    use crate::diagnostic::encoding;
    use crate::settings;

    /// Whom to trust and what to show. Cheap to clone.
    #[derive(Clone)]
    pub struct Tls(TlsConnector);

    impl std::fmt::Debug for Tls {
        fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("Tls")
        }
    }

    impl Tls {
        /// Reads the files.
        pub fn open(files: &Files) -> Result<Tls, TlsError> {
            let mut roots = RootCertStore::empty();
            let mut own = Vec::new();
            match &files.ca {
                Some(ca) => {
                    for certificate in certificates(ca)? {
                        own.push(certificate.clone());
                        roots.add(certificate).map_err(|error| unusable(ca, error))?;
                    }
                }
                None => {
                    // It knows where each distribution keeps them, and honours SSL_CERT_FILE and SSL_CERT_DIR.
                    roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
                }
            }
            let provider = Arc::new(ring::default_provider());
            let usual = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider.clone());
            let usual = usual.build().map_err(|_| TlsError::Nobody)?;
            let config = ClientConfig::builder_with_provider(provider.clone())
                .with_safe_default_protocol_versions()
                .map_err(|error| unusable(Path::new("ring"), error))?
                .dangerous()
                .with_custom_certificate_verifier(Arc::new(Verifier { usual, own }));
            let config = match (&files.certificate, &files.key) {
                (Some(certificate), Some(key)) => {
                    let shown = certificates(certificate)?;
                    let secret = provider.key_provider.load_private_key(private_key(key)?);
                    let pair = CertifiedKey::new(shown, secret.map_err(|error| unusable(key, error))?);
                    // A certificate of version 1, as `openssl x509` makes it without extensions, cannot be compared: etcd takes it.
                    if let Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) = pair.keys_match() {
                        return Err(unusable(key, format!("it is not the key of {}", certificate.display())));
                    }
                    config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)))
                }
                (None, None) => config.with_no_client_auth(),
                _ => return Err(TlsError::Half),
            };
            Ok(Tls(TlsConnector::from(Arc::new(config))))
        }

        /// Shakes hands with `host`, a name or a number, which its certificate must name.
        pub async fn connect(&self, host: &str, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
            let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
            self.0.connect(name, stream).await
        }
    }

    /// Believes whom an authority vouches for, and whoever shows a certificate that stands among the authorities itself. So sites
    /// have it that made one certificate for a server and trust just that; `openssl req -x509` makes an authority of it.
    #[derive(Debug)]
    struct Verifier {
        usual: Arc<WebPkiServerVerifier>,
        own: Vec<CertificateDer<'static>>,
    }

    impl ServerCertVerifier for Verifier {
        fn verify_server_cert(
            &self,
            shown: &CertificateDer<'_>,
            behind: &[CertificateDer<'_>],
            name: &ServerName<'_>,
            ocsp: &[u8],
            now: UnixTime,
        ) -> Result<ServerCertVerified, Error> {
            match self.usual.verify_server_cert(shown, behind, name, ocsp, now) {
                // Its time was looked at before that was found.
                Err(Error::InvalidCertificate(CertificateError::Other(why)))
                    if why.to_string() == "CaUsedAsEndEntity" && self.own.iter().any(|own| own == shown) =>
                {
                    verify_server_name(&ParsedCertificate::try_from(shown)?, name)?;
                    Ok(ServerCertVerified::assertion())
                }
                other => other,
            }
        }

        fn verify_tls12_signature(
            &self,
            message: &[u8],
            shown: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.usual.verify_tls12_signature(message, shown, signed)
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            shown: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            self.usual.verify_tls13_signature(message, shown, signed)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.usual.supported_verify_schemes()
        }
    }

    fn unusable(file: &Path, error: impl std::fmt::Display) -> TlsError {
        TlsError::File { file: file.to_owned(), why: error.to_string() }
    }

    fn no_pem(file: &Path, error: pem::Error) -> TlsError {
        match error {
            // Its own words are a list of bytes.
            pem::Error::MissingSectionEnd { .. } => unusable(file, "the file is truncated"),
            error => unusable(file, error),
        }
    }

    /// What stands in a file, as Unix would have saved it; as it is, if it is no text.
    fn read(file: &Path) -> Result<Vec<u8>, TlsError> {
        let bytes = settings::file::read(file).map_err(|error| unusable(file, error))?;
        Ok(encoding::decode(&bytes).map_or(bytes, String::into_bytes))
    }

    /// All certificates of a file.
    pub(crate) fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let all: Vec<_> = CertificateDer::pem_slice_iter(&read(file)?)
            .collect::<Result<_, _>>()
            .map_err(|error| no_pem(file, error))?;
        if all.is_empty() { Err(unusable(file, "it contains no certificate")) } else { Ok(all) }
    }

    /// The key in a file.
    pub(crate) fn private_key(file: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
        let text = read(file)?;
        PrivateKeyDer::from_pem_slice(&text).map_err(|error| {
            match String::from_utf8_lossy(&text).contains("ENCRYPTED") {
                true => {
                    unusable(file, "the key is encrypted; remove its password with `openssl pkey -in FILE`")
                }
                false => no_pem(file, error),
            }
        })
    }
}

#[cfg(not(feature = "tls"))]
mod real {
    use std::convert::Infallible;
    use std::io;

    use tokio::net::TcpStream;

    use super::{Files, TlsError};

    /// There is none.
    #[derive(Clone, Debug)]
    pub struct Tls(Infallible);

    impl Tls {
        /// Refuses.
        pub fn open(_: &Files) -> Result<Tls, TlsError> {
            Err(TlsError::LeftOut)
        }

        /// Never called.
        pub async fn connect(&self, _: &str, _: TcpStream) -> io::Result<TcpStream> {
            match self.0 {}
        }
    }
}

pub use real::Tls;

#[cfg(all(test, feature = "tls"))]
mod tests {
    use super::*;

    #[test]
    fn files_that_are_no_certificates_are_said_with_their_name() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let empty = dir.path().join("empty.pem");
        std::fs::write(&empty, "").expect("a file can be written");
        let gone = dir.path().join("gone.pem");
        let half = dir.path().join("half.pem");
        std::fs::write(&half, "-----BEGIN CERTIFICATE-----\nMIIB\n").expect("a file can be written");
        let message = Tls::open(&Files { ca: Some(half), ..Files::default() }).expect_err("it is refused");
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
