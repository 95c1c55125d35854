//! Runs the proxy configurations that the manual prints against a real nginx.

use std::fs;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use serde_json::Value;

use super::{Console, TREE, create_accounts};
use crate::support::bed::{Bed, free_port, repository};
use crate::support::wait;

const PAGE: &str = "docs/guides/reverse-proxy.md";
const NAME: &str = "woodward.example.org";
const SECRET: &str = "0123456789abcdef";

/// Returns the code blocks of one language on the page.
fn blocks(language: &str) -> Vec<String> {
    let page = fs::read_to_string(repository(PAGE)).expect("the page exists");
    let blocks = page.split("```").skip(1).step_by(2);
    blocks.filter_map(|block| block.strip_prefix(language)).map(str::to_owned).collect()
}

/// nginx with one configuration block from the page, in front of a console with the page's
/// settings. Only ports, directories and the secret are replaced.
struct Proxy {
    nginx: Child,
    port: u16,
    _console: Console,
    bed: Bed,
}

impl Proxy {
    fn start(block: usize) -> Proxy {
        let mut bed = Bed::up(TREE);
        let directory = bed.path().display().to_string();
        bed.write("proxy-secret", SECRET);
        bed.settings(&blocks("toml").concat().replace("/etc/woodward", &directory));
        let console = Console::start(&bed, &["--set", &create_accounts(&bed)]);
        let script = format!(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key.pem -out certificate.pem \
             -subj /CN={NAME} -addext subjectAltName=DNS:{NAME} && \
             for user in carl vic; do echo \"$user:$(openssl passwd -6 right)\"; done > htpasswd"
        );
        let made = Command::new("sh")
            .args(["-c", &script])
            .current_dir(bed.path())
            .output()
            .expect("sh runs");
        assert!(made.status.success(), "{made:?}");
        let port = free_port();
        let server = blocks("nginx")[block]
            .replace("listen 443", &format!("listen 127.0.0.1:{port}"))
            .replace("127.0.0.1:8470", console.address())
            .replace("/etc/nginx/woodward", &directory)
            .replace("THE-SECRET", SECRET);
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
        let temporary =
            temporary.map(|kind| format!("{kind}_temp_path {directory}/{kind};")).concat();
        let main = "daemon off; master_process off; pid nginx.pid; events {}";
        let file = bed.write(
            "nginx.conf",
            &format!("{main} http {{ access_log off; {temporary} {server} }}"),
        );
        let nginx = Command::new("/usr/sbin/nginx")
            .args(["-e", "stderr", "-p", &directory, "-c"])
            .arg(file)
            .spawn();
        let mut proxy = Proxy {
            nginx: nginx.expect("nginx is installed: make needs"),
            port,
            _console: console,
            bed,
        };
        wait::until("nginx to listen", || {
            assert!(
                proxy.nginx.try_wait().expect("it is a child").is_none(),
                "nginx rejects the configuration"
            );
            TcpStream::connect(("127.0.0.1", port)).is_ok()
        });
        proxy
    }

    fn curl(&self, path: &str, options: &[&str]) -> Command {
        let (port, mut curl) = (self.port, Command::new("curl"));
        curl.args(["-sS", "--noproxy", "*", "--cacert", "certificate.pem", "-w", "\n%{http_code}"])
            .args([
                "--resolve",
                &format!("{NAME}:{port}:127.0.0.1"),
                &format!("https://{NAME}:{port}{path}"),
            ])
            .args(options)
            .current_dir(self.bed.path());
        curl
    }

    /// Returns the status and the body of a response.
    fn request(&self, path: &str, options: &[&str]) -> (u16, String) {
        let output = self.curl(path, options).output().expect("curl is installed");
        assert!(output.status.success(), "{output:?}");
        let text = String::from_utf8_lossy(&output.stdout);
        let (body, status) = text.rsplit_once('\n').expect("curl prints the status");
        (status.parse().expect("a status is a number"), body.to_owned())
    }

    fn session(&self, path: &str, options: &[&str]) -> Value {
        let (status, body) = self.request(path, options);
        assert_eq!(status, 200, "{body}");
        serde_json::from_str(&body).expect("a session is JSON")
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.nginx.kill().ok();
        self.nginx.wait().ok();
    }
}

#[test]
fn behind_nginx_woodward_refuses_a_wrong_password() {
    let proxy = Proxy::start(0);
    for options in [&[][..], &["-u", "ana:wrong"], &["-u", "carl:"], &["-H", "X-Remote-User: carl"]]
    {
        assert_eq!(proxy.request("/trees/v1/status", options).0, 401, "{options:?}");
    }
    assert_eq!(proxy.session("/trees/session", &["-u", "ana:ana"])["role"], "operator");
    let origin = format!("Origin: https://{NAME}:{}", proxy.port);
    let restart = proxy
        .request("/trees/v1/restart?path=t/b", &["-u", "ana:ana", "-X", "POST", "-H", &origin]);
    assert_eq!(restart.0, 200, "{}", restart.1);
}

#[test]
fn nginx_refuses_a_wrong_password_before_it_names_the_user() {
    let proxy = Proxy::start(1);
    for options in
        [&[][..], &["-u", "carl:wrong"], &["-u", "carl:"], &["-H", "X-Remote-User: carl"]]
    {
        assert_eq!(proxy.request("/session", options).0, 401, "{options:?}");
    }
    assert_eq!(
        proxy.session("/session", &["-u", "vic:right", "-H", "X-Remote-User: carl"])["role"],
        "viewer"
    );
    let session = proxy.session("/session", &["-u", "carl:right", "-c", "cookies"]);
    assert_eq!(session["role"], "admin");
    let token =
        format!("X-Woodward-Token: {}", session["token"].as_str().expect("a session has a token"));
    let options = ["-u", "carl:right", "-b", "cookies", "-H", &token, "-X", "POST"];
    let restart = proxy.request("/v1/restart?path=t/b", &options);
    assert_eq!(restart.0, 200, "{}", restart.1);
}

#[test]
fn a_slow_command_keeps_its_connection_through_nginx_busy() {
    let proxy = Proxy::start(0);
    let slow = "[[child]]\nid = \"slow\"\nautostart = false\ncommand = \"sleep 1000\"\n\
                ready = { exec = \"test -e ${dir}/ready\", within = \"10m\" }\n";
    proxy.bed.write("tree.toml", &format!("{TREE}{slow}"));
    proxy.bed.client_ok(&["apply"]);
    let mut curl = proxy
        .curl("/trees/v1/start?path=t/slow", &["-u", "ana:ana", "-X", "POST", "-N", "-o", "steps"]);
    let mut curl = curl.stdout(std::process::Stdio::null()).spawn().expect("curl is installed");
    let steps = || fs::read_to_string(proxy.bed.path().join("steps")).unwrap_or_default();
    wait::until("a byte that resets the read timeout of nginx", || steps().ends_with(' '));
    proxy.bed.write("ready", "");
    assert!(curl.wait().expect("curl exits").success());
    let parse = |line: &str| serde_json::from_str::<Value>(line).expect("each line is still JSON");
    let steps: Vec<Value> = steps().trim_end().lines().map(parse).collect();
    let last = steps.last().expect("there are steps");
    assert!(last["what"] == "outcome" && last["problem"].is_null(), "{last}");
}

fn pages(path: &Path) -> Vec<PathBuf> {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| pages(&entry.path())).collect(),
        Err(_) => vec![path.to_owned()],
    }
}

#[test]
fn the_manual_prints_no_proxy_configuration_that_is_not_tested() {
    assert_eq!(blocks("nginx").len(), 2, "each block needs a test in this file");
    for page in [pages(&repository("docs")), vec![repository("README.md")]].concat() {
        let text =
            String::from_utf8_lossy(&fs::read(&page).expect("a page can be read")).into_owned();
        let directives = ["proxy_pass ", "ProxyPass ", "reverse_proxy "];
        let count: usize = directives.iter().map(|directive| text.matches(directive).count()).sum();
        assert_eq!(count, if page.ends_with(PAGE) { 2 } else { 0 }, "{}", page.display());
    }
}
