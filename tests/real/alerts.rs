//! Tests alerts over TLS, with a real mail server (aiosmtpd) and an HTTPS webhook.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use crate::support::bed::{Bed, free_port, program, repository};
use crate::support::wait;

/// A tree that gives up at once, so that the alert is sent without delay.
const TREE: &str = "id = \"t\"\nintensity = 0\n[[child]]\nid = \"a\"\ncommand = [\"false\"]\n";

const CERTIFICATES: &str = "
    key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
    openssl req -x509 $key -subj /CN=authority -keyout ca.key -out ca.pem
    openssl req -x509 $key -subj /CN=other -keyout other.key -out other.pem
    openssl req -x509 $key -subj /CN=localhost -keyout server.key -out server.pem -CA ca.pem -CAkey ca.key \
        -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:localhost,IP:127.0.0.1";

struct Servers {
    process: Child,
    /// The ports of the mail server and the webhook.
    ports: Vec<String>,
    bed: Bed,
}

impl Servers {
    fn start(mode: &str) -> Servers {
        Servers::with_certificates(mode, CERTIFICATES)
    }

    fn with_certificates(mode: &str, script: &str) -> Servers {
        let bed = Bed::new();
        let made = Command::new("sh")
            .args(["-ec", script])
            .current_dir(bed.path())
            .output()
            .expect("sh runs");
        assert!(made.status.success(), "{made:?}");
        bed.write("tree.toml", TREE);
        bed.write("password", "from file\n");
        let mut process = Command::new("/usr/bin/python3")
            .arg(repository("tests/real/alert_servers.py"))
            .arg(mode)
            .current_dir(bed.path())
            .stdout(Stdio::piped())
            .stderr(File::create(bed.path().join("servers.log")).expect("a file can be made"))
            .spawn()
            .expect("Python is installed");
        let mut line = String::new();
        BufReader::new(process.stdout.take().expect("it is piped"))
            .read_line(&mut line)
            .expect("a line");
        let servers =
            Servers { process, ports: line.split_whitespace().map(str::to_owned).collect(), bed };
        assert_eq!(servers.ports.len(), 2, "run make needs: {}", servers.bed.read("servers.log"));
        servers
    }

    /// Runs the tree with this mail server, trusting the CA in the file `ca`, and returns what the
    /// server has received.
    fn mail(&mut self, url: &str, ca: &str) -> String {
        let url = url
            .replace("PORT", &self.ports[0])
            .replace("DIR", &self.bed.path().display().to_string());
        self.bed.settings(&format!("mail_to = \"ops@site.test\"\nsmtp = \"{url}\"\n"));
        self.alert(ca)
    }

    fn alert(&mut self, ca: &str) -> String {
        self.bed.write("received", "");
        // An alert that an earlier run could not deliver would be sent too.
        fs::remove_dir_all(self.bed.path().join("state")).ok();
        self.bed.run_with(&["tree.toml", "--set=alert_flush_within=0s"], |command| {
            command.env("SSL_CERT_FILE", ca).env_remove("SSL_CERT_DIR")
        });
        assert_eq!(self.bed.wait_for_exit().code(), Some(1), "{}", self.bed.output());
        self.bed.read("received")
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

#[test]
fn starttls_is_used_when_it_is_offered() {
    let mut servers = Servers::start("starttls");
    assert_eq!(
        servers.mail("smtp://ops:let%2Fin@localhost:PORT", "ca.pem"),
        "tls login ops let/in\ntls mail\n"
    );
    let by_file = servers.mail("smtp://ops@localhost:PORT?password_file=DIR/password", "ca.pem");
    assert_eq!(by_file, "tls login ops from file\ntls mail\n");
    assert_eq!(
        servers.mail("smtp://localhost:PORT", "other.pem"),
        "tls mail\n",
        "no login, so any certificate"
    );
    assert_eq!(
        servers.mail("smtp://ops:word@localhost:PORT", "other.pem"),
        "",
        "the certificate is not trusted"
    );
}

#[test]
fn the_name_in_a_certificate_matters_only_if_the_certificate_is_verified() {
    let for_another_host = CERTIFICATES.replace("DNS:localhost,IP:127.0.0.1", "DNS:mail.site.test");
    let mut servers = Servers::with_certificates("starttls", &for_another_host);

    assert_eq!(servers.mail("smtp://localhost:PORT", "other.pem"), "tls mail\n");
    assert_eq!(servers.mail("smtp://localhost:PORT?tls=required", "ca.pem"), "");
}

#[test]
fn a_failed_handshake_is_followed_by_plain_text_only_without_a_login() {
    let mut servers = Servers::start("old-starttls");

    assert_eq!(servers.mail("smtp://localhost:PORT", "ca.pem"), "clear mail\n");
    assert_eq!(servers.mail("smtp://ops:word@localhost:PORT", "ca.pem"), "");
    assert_eq!(servers.mail("smtp://localhost:PORT?tls=required", "ca.pem"), "");
}

#[test]
fn smtps_is_encrypted_from_the_start() {
    let mut servers = Servers::start("smtps");
    assert_eq!(
        servers.mail("smtps://ops:word@localhost:PORT", "ca.pem"),
        "tls login ops word\ntls mail\n"
    );
}

#[test]
fn smtps_to_a_starttls_port_is_explained() {
    let mut servers = Servers::start("plain");
    assert_eq!(servers.mail("smtps://localhost:PORT", "ca.pem"), "");
    assert!(
        servers.bed.output().contains("write smtp:// and ?tls=required"),
        "{}",
        servers.bed.output()
    );
}

#[test]
fn a_login_without_tls_is_refused_except_on_loopback_or_by_request() {
    let mut servers = Servers::start("plain");
    // woodward takes `127.1` for the name of another host, but the resolver keeps the traffic on
    // loopback.
    assert_eq!(servers.mail("smtp://ops:word@127.1:PORT", "ca.pem"), "");
    assert!(servers.bed.output().contains("does not offer STARTTLS"), "{}", servers.bed.output());
    for url in ["smtp://ops:word@127.1:PORT?tls=off", "smtp://ops:word@127.0.0.1:PORT"] {
        assert_eq!(servers.mail(url, "ca.pem"), "clear login ops word\nclear mail\n", "{url}");
    }
}

#[test]
fn an_unusual_webhook_url_is_used_as_written() {
    let mut servers = Servers::start("plain");
    let port = &servers.ports[1];
    servers.bed.settings(&format!(
        "webhook = \"HTTPS://ops:word@localhost:{port}/a@b/hook?to=x,y#note\"\n"
    ));
    assert_eq!(servers.alert("ca.pem"), "post /a@b/hook?to=x,y Basic b3BzOndvcmQ=\n");
}

#[test]
fn an_https_webhook_is_reached_through_a_proxy_that_needs_a_login() {
    struct Tinyproxy(Child);
    impl Drop for Tinyproxy {
        fn drop(&mut self) {
            self.0.kill().ok();
            self.0.wait().ok();
        }
    }

    let (mut servers, port) = (Servers::start("plain"), free_port());
    let file = servers
        .bed
        .write("proxy.conf", &format!("Port {port}\nListen 127.0.0.1\nBasicAuth ana word\n"));
    let mut command = Command::new("tinyproxy");
    let _proxy = Tinyproxy(
        command.arg("-dc").arg(file).stdout(Stdio::null()).spawn().expect("run make needs"),
    );
    wait::until("the proxy", || std::net::TcpStream::connect(("127.0.0.1", port)).is_ok());
    let mut post = |login: &str| {
        let webhook = format!("webhook = \"https://127.0.0.1:{}/hook\"\n", servers.ports[1]);
        servers
            .bed
            .settings(&format!("{webhook}webhook_proxy = \"http://{login}127.0.0.1:{port}\"\n"));
        (servers.alert("ca.pem"), servers.bed.output())
    };
    assert_eq!(post("ana:word@").0, "post /hook None\n");
    let (received, log) = post("");
    assert!(received.is_empty() && log.contains("it responded with 407"), "{received}\n{log}");
}

#[test]
fn ca_certificates_are_found_where_other_distributions_keep_them() {
    let servers = Servers::start("plain");
    // The overlay exists only in the new mount namespace.
    let script = r#"
        mkdir -p layer && mount -t tmpfs layer layer && mkdir layer/upper layer/work
        mount -t overlay overlay -o "lowerdir=/etc,upperdir=$PWD/layer/upper,workdir=$PWD/layer/work" /etc
        rm -rf /etc/ssl /etc/pki state
        install -D ca.pem "$1"
        exec "$0" run tree.toml --socket sock --state state"#;
    for file in ["/etc/ssl/ca-bundle.pem", "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem"] {
        servers.bed.write("received", "");
        let mut command = Command::new("unshare");
        command
            .args(["--mount", "--propagation=private", "sh", "-ec", script])
            .arg(program())
            .arg(file);
        command
            .env_remove("SSL_CERT_FILE")
            .env_remove("SSL_CERT_DIR")
            .env("WOODWARD_SETTINGS", "/dev/null");
        command.env("WOODWARD_WEBHOOK", format!("https://localhost:{}/hook", servers.ports[1]));
        let output =
            command.current_dir(servers.bed.path()).output().expect("unshare is installed");
        assert_eq!(servers.bed.read("received"), "post /hook None\n", "{file}: {output:?}");
    }
}
