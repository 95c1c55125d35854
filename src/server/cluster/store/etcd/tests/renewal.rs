//! Tests that rotate passwords and certificates at run time, in etcd and in the client, one side
//! after the other.

use std::sync::atomic::{AtomicBool, Ordering};

use woodward_model::util::sync::Locked;

use super::*;

/// Retries until the cluster state can be read.
async fn wait_until_readable(store: &Etcd) {
    let read = async { while store.read().await.is_err() {} };
    timeout(crate::wait::timeout(), read)
        .await
        .unwrap_or_else(|_| panic!("never read: {:?}", store.members()));
}

#[tokio::test]
async fn a_password_can_be_rotated_in_either_order() {
    const REFUSED: &str =
        r#"{"code":3,"message":"etcdserver: authentication failed, invalid user ID or password"}"#;
    const ENDED: &str = r#"{"code":16,"message":"etcdserver: invalid auth token"}"#;

    let password = Arc::new(Mutex::new("one".to_owned()));
    let logged_in = Arc::new(AtomicBool::new(false));
    let known = password.clone();
    let valid = logged_in.clone();
    let fake = Fake::new(move |path, body, _| {
        let refuse = |with: &str| {
            let head =
                format!("HTTP/1.1 400 Bad Request\r\ncontent-length: {}\r\n\r\n", with.len());
            Reply::Raw((head + with).into_bytes())
        };
        if path == "/v3/auth/authenticate" {
            let known = known.locked();
            let right = body.contains(&format!("\"password\":\"{known}\""));
            valid.fetch_or(right, Ordering::SeqCst);
            return if right {
                Reply::Json(r#"{"token":"t"}"#.to_owned())
            } else {
                refuse(REFUSED)
            };
        }
        if valid.load(Ordering::SeqCst) { healthy_reply(path) } else { refuse(ENDED) }
    });
    let fake = fake.await;

    let change = |to: &str| {
        *password.locked() = to.to_owned();
        logged_in.store(false, Ordering::SeqCst);
    };

    let dir = tempfile::tempdir().expect("a directory can be made");
    let file = dir.path().join("password");
    let write = |text: &str| std::fs::write(&file, text).expect("a file can be written");
    write("one\n");

    let user = Some(User { name: "woodward".to_owned(), password: "one".to_owned() });
    let members = vec![fake.url.clone()];
    let beat = Timing::CALM.beat;
    let settings = Settings { members, cluster: "c".into(), beat, user, tls: None };
    let store =
        Etcd::open_with_password_file(settings, Some(file.clone())).expect("it can be opened");
    wait_until_readable(&store).await;

    // Change the file first. Until etcd follows, new logins use the old password.
    write("two\n");
    change("one");
    wait_until_readable(&store).await;
    change("two");
    wait_until_readable(&store).await;

    // Now change etcd first.
    change("three");
    let refused = async {
        while !fault(&store).contains("authentication failed") {
            drop(store.read().await)
        }
    };
    timeout(crate::wait::timeout(), refused).await.expect("it is refused");
    write("three\n");
    wait_until_readable(&store).await;
    assert_eq!(fault(&store), "");
}

fn fault(store: &Etcd) -> String {
    store.members().remove(0).fault.unwrap_or_default()
}

// This test needs the program openssl.
#[cfg(all(feature = "tls", feature = "all-tests"))]
mod certificates {
    use std::path::Path;

    use tokio_rustls::TlsAcceptor;
    use tokio_rustls::rustls::crypto::ring;
    use tokio_rustls::rustls::pki_types::pem::PemObject;
    use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
    use tokio_rustls::rustls::server::WebPkiClientVerifier;
    use tokio_rustls::rustls::{RootCertStore, ServerConfig};
    use woodward_host::net::tls::Files;

    use super::*;
    use crate::cluster::store::etcd::credentials;

    #[allow(clippy::disallowed_methods, reason = "a test starts a program")]
    fn openssl(dir: &Path, args: &str) {
        let mut openssl = std::process::Command::new("openssl");
        let made =
            openssl.current_dir(dir).args(args.split(' ')).output().expect("openssl is installed");
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    }

    /// Creates `NAME.pem` and `NAME.key`, signed by `authority`. Without an authority, the
    /// certificate is a CA.
    fn certificate(dir: &Path, name: &str, authority: Option<&str>) {
        let by = authority
            .map(|ca| format!(" -CA {ca}.pem -CAkey {ca}.key -addext basicConstraints=CA:FALSE"));
        let key = format!("-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key");
        let subject = format!("-subj /O={name} -addext subjectAltName=IP:127.0.0.1");
        openssl(
            dir,
            &format!("req -x509 {key} -out {name}.pem -days 2 {subject}{}", by.unwrap_or_default()),
        );
    }

    /// Returns a TLS acceptor that trusts client certificates from this CA.
    fn trusting(dir: &Path, authority: &str) -> TlsAcceptor {
        let read =
            |name: &str| CertificateDer::from_pem_file(dir.join(name)).expect("a certificate");
        let mut roots = RootCertStore::empty();
        roots.add(read(&format!("{authority}.pem"))).expect("an authority");
        let provider = Arc::new(ring::default_provider());
        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider.clone());
        let key = PrivateKeyDer::from_pem_file(dir.join("server.key")).expect("a key");
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("it knows TLS")
            .with_client_cert_verifier(clients.build().expect("an authority"))
            .with_single_cert(vec![read("server.pem")], key);
        TlsAcceptor::from(Arc::new(config.expect("a certificate with its key")))
    }

    /// A TLS proxy in front of a fake member.
    #[derive(Clone)]
    struct TlsProxy {
        url: String,
        acceptor: Arc<Mutex<TlsAcceptor>>,
        /// The certificate of the last client that was accepted.
        client_certificate: Arc<Mutex<Option<CertificateDer<'static>>>>,
    }

    impl TlsProxy {
        async fn start(member: &Fake, acceptor: TlsAcceptor) -> TlsProxy {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
            let url = format!("https://{}", listener.local_addr().expect("an address"));
            let front = TlsProxy {
                url,
                acceptor: Arc::new(Mutex::new(acceptor)),
                client_certificate: Arc::default(),
            };
            let this = front.clone();
            let behind = member.url.replace("http://", "");
            tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    tokio::spawn(this.clone().serve(stream, behind.clone()));
                }
            });
            front
        }

        async fn serve(self, stream: TcpStream, behind: String) {
            let acceptor = self.acceptor.locked().clone();
            let Ok(mut stream) = acceptor.accept(stream).await else { return };
            let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
            *self.client_certificate.locked() = shown.map(CertificateDer::into_owned);
            let mut member = TcpStream::connect(behind).await.expect("it is there");
            let _ = tokio::io::copy_bidirectional(&mut stream, &mut member).await;
        }
    }

    #[tokio::test]
    async fn new_certificates_are_used_only_once_etcd_accepts_them() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let dir = dir.path();
        for (name, authority) in [
            ("one", None),
            ("other", None),
            ("server", Some("one")),
            ("first", Some("one")),
            ("second", Some("other")),
            ("third", Some("other")),
        ] {
            certificate(dir, name, authority);
        }

        let put = |name: &str, kind: &str| {
            std::fs::copy(dir.join(format!("{name}.{kind}")), dir.join(format!("new.{kind}")))
                .expect("copied");
            std::fs::rename(dir.join(format!("new.{kind}")), dir.join(format!("client.{kind}")))
                .expect("renamed");
        };

        let member = Fake::new(|path, _, _| healthy_reply(path)).await;
        let front = TlsProxy::start(&member, trusting(dir, "one")).await;
        put("first", "pem");
        put("first", "key");

        let file = |name: &str| Some(dir.join(name));
        let tls =
            Files { ca: file("one.pem"), certificate: file("client.pem"), key: file("client.key") };
        let members = vec![front.url.clone()];
        let beat = Timing::CALM.beat;
        let settings = Settings { members, cluster: "c".into(), beat, user: None, tls: Some(tls) };
        let store = Etcd::open(settings).expect("it can be opened");

        // Reconnects until the client presents this certificate.
        let shown = async |name: &str| {
            let expected =
                CertificateDer::from_pem_file(dir.join(format!("{name}.pem"))).expect("one");
            let used = async {
                loop {
                    store.0.members.iter().for_each(|member| member.close_idle_connections());
                    wait_until_readable(&store).await;
                    if front.client_certificate.locked().as_ref() == Some(&expected) {
                        return;
                    }
                }
            };
            timeout(crate::wait::timeout(), used)
                .await
                .unwrap_or_else(|_| panic!("{name} is not used"));
        };

        shown("first").await;

        // etcd does not trust the new CA yet.
        put("second", "pem");
        put("second", "key");
        credentials::renew(&store.0).await;
        shown("first").await;
        *front.acceptor.locked() = trusting(dir, "other");
        shown("second").await;

        // The certificate is replaced before its key.
        put("third", "pem");
        credentials::renew(&store.0).await;
        shown("second").await;
        put("third", "key");
        shown("third").await;
        assert_eq!(fault(&store), "");
    }
}
