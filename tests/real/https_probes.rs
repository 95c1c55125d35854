//! Tests `http` probes with TLS and request headers against a real nginx.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixDatagram;
use std::process::{Command, Stdio};

use crate::support::bed::{Bed, free_port, program};
use crate::support::wait;

const TOKEN: &str = "Bearer 100%-hunter2";

/// Creates two CAs, the certificates `good` and `expired` from the first, and the self-signed
/// certificate `own`.
const CERTIFICATES: &str = r#"
set -e
new="openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
for name in ca other; do $new -x509 -keyout $name.key -out $name.pem -subj /CN=$name; done
$new -x509 -keyout own.key -out own.pem -subj /CN=own -addext subjectAltName=DNS:own.test
$new -keyout good.key -out request -subj /CN=shop -addext subjectAltName=DNS:shop.test,IP:127.0.0.1
cp good.key expired.key
printf '%s\n' '[ca]' default_ca=own '[own]' database=index serial=serial new_certs_dir=. default_md=sha256 policy=any \
    unique_subject=no copy_extensions=copy '[any]' commonName=supplied > ca.conf
: > index
sign="openssl ca -batch -notext -rand_serial -config ca.conf -cert ca.pem -keyfile ca.key -in request"
$sign -out good.pem -days 2
$sign -out expired.pem -startdate 20200101000000Z -enddate 20200102000000Z
"#;

/// The ports of nginx: three with the certificates of these names, and one without TLS.
struct Ports {
    good: u16,
    expired: u16,
    own: u16,
    plain: u16,
}

/// Runs a tree with nginx, followed by the children that `children` returns. The CA `ca` stands in
/// for the system's.
fn site(children: impl Fn(&Ports) -> String) -> (Bed, Ports) {
    let mut bed = Bed::new();
    let made = Command::new("sh")
        .args(["-c", CERTIFICATES])
        .current_dir(bed.path())
        .output()
        .expect("sh runs");
    assert!(made.status.success(), "{made:?}");
    let ports =
        Ports { good: free_port(), expired: free_port(), own: free_port(), plain: free_port() };
    let Ports { good, expired, own, plain } = ports;
    let dir = bed.path().display().to_string();
    let locations = format!(
        r#"location / {{ return 200; }}
        location /private {{ if ($http_authorization != "{TOKEN}") {{ return 401; }} return 200; }}
        location /shop {{ if ($http_host != shop.test) {{ return 404; }} return 204; }}
        location /moved {{ return 302 /shop; }}
        location /elsewhere {{ return 302 https://127.0.0.1:{own}/private; }}"#
    );
    let servers = [("good", good), ("expired", expired), ("own", own)].map(|(name, port)| {
        format!(
            "server {{ listen 127.0.0.1:{port} ssl; ssl_certificate {name}.pem; ssl_certificate_key {name}.key; {locations} }}"
        )
    });
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"];
    let temporary = temporary.map(|kind| format!("{kind}_temp_path {dir}/{kind};")).concat();
    let http = format!(
        "{temporary} {} server {{ listen 127.0.0.1:{plain}; {locations} }}",
        servers.concat()
    );
    let main = "daemon off; master_process off; pid nginx.pid; events {}";
    bed.write("nginx.conf", &format!("{main} http {{ access_log off; {http} }}"));
    let tree = format!(
        "id = \"t\"\n[defaults]\nworking_directory = \"{dir}\"\nhealth = {{ every = \"500ms\", timeout = \"1m\", misses = 1000 }}\n\
         [[child]]\nid = \"nginx\"\ncommand = \"/usr/sbin/nginx -e stderr -p {dir} -c {dir}/nginx.conf\"\n\
         ready = {{ http = \"https://127.0.0.1:{good}/private\", headers.Authorization = \"{TOKEN}\" }}\n{}",
        children(&ports)
    );
    let file = bed.write("tree.toml", &tree);
    let roots = bed.path().join("ca.pem");
    bed.run_with(&[file], |command| {
        command.env("SSL_CERT_FILE", &roots).env_remove("SSL_CERT_DIR")
    });
    bed.wait_until_up();
    (bed, ports)
}

fn checked(id: &str, url: &str, keys: &str) -> String {
    let comma = if keys.is_empty() { "" } else { "," };
    format!(
        "[[child]]\nid = \"{id}\"\ncommand = \"sleep 1000\"\nhealth = {{ http = \"{url}\"{comma} {keys} }}\n"
    )
}

/// Waits for the first health check of a service. Returns why it failed, or an empty string.
fn first_result(bed: &Bed, id: &str) -> String {
    let health = || bed.row(&format!("t/{id}"))["health"].clone();
    bed.wait(&format!("a check of {id}"), |_| health()["asked"].as_u64() > Some(0));
    let text = || health()["last_failure"]["text"].as_str().map(str::to_owned);
    if health()["good"].as_u64() > Some(0) {
        String::new()
    } else {
        wait::until_some("a failure", text)
    }
}

#[test]
fn certificates_are_verified_and_headers_are_sent() {
    let cases = |&Ports { good, expired, own, plain }: &Ports| {
        let https = |port: u16, path: &str| format!("https://127.0.0.1:{port}{path}");
        let token = format!("headers.Authorization = \"{TOKEN}\"");
        let with_token = |keys: &str| format!("{token}, {keys}");
        let (unverified, moved) = (
            with_token("insecure_skip_verify = true"),
            "headers.Host = \"shop.test\", status = 204",
        );
        [
            (https(good, "/"), "", ""),
            (https(good, "/"), "ca_file = \"ca.pem\"", ""),
            (https(good, "/"), "ca_file = \"other.pem\"", "the certificate has an unknown issuer"),
            (https(good, "/"), "ca_file = \"missing.pem\"", "missing.pem: "),
            (
                https(good, "/"),
                "headers.Host = \"other.test:1\"",
                "is not valid for the name other.test",
            ),
            (https(good, "/private"), "", "status 401"),
            (https(good, "/moved"), moved, ""),
            (https(good, "/elsewhere"), &unverified, "/private: status 401"),
            (https(expired, "/"), "", "the certificate has expired"),
            (https(expired, "/private"), &unverified, ""),
            (https(own, "/"), "", "the certificate has an unknown issuer"),
            (https(own, "/"), "insecure_skip_verify = true", ""),
            (https(own, "/"), "ca_file = \"own.pem\", headers.host = \"own.test\"", ""),
            (https(own, "/"), "ca_file = \"own.pem\"", "is not valid for the name 127.0.0.1"),
            (https(plain, "/"), "", "the response is not TLS"),
            (format!("http://127.0.0.1:{plain}/private"), &token, ""),
        ]
        .map(|(url, keys, failure)| (url, keys.to_owned(), failure))
    };
    let (bed, ports) = site(|ports| {
        cases(ports)
            .iter()
            .enumerate()
            .map(|(n, (url, keys, _))| checked(&format!("c{n}"), url, keys))
            .collect()
    });
    for (n, (url, keys, failure)) in cases(&ports).iter().enumerate() {
        let result = first_result(&bed, &format!("c{n}"));
        assert!(
            result.contains(failure) && result.is_empty() == failure.is_empty(),
            "{url} {keys}: {result}"
        );
    }
    assert_eq!(first_result(&bed, "nginx"), "", "the health check repeats the headers of `ready`");
    fs::copy(bed.path().join("ca.pem"), bed.path().join("other.pem"))
        .expect("the file can be replaced");
    bed.wait("the new CA file to be used", |bed| {
        bed.row("t/c2")["health"]["good"].as_u64() > Some(0)
    });
    bed.stop();
}

#[test]
fn a_changed_header_is_applied_without_a_restart_and_never_shown() {
    let child = |ports: &Ports| {
        let url = format!("https://127.0.0.1:{}/private", ports.good);
        checked(
            "a",
            &url,
            "headers = { Authorization = \"hunter2-old\", X-Site = \"hunter2\", Accept = \"text/plain\" }",
        )
    };
    let (bed, _) = site(child);
    assert!(first_result(&bed, "a").ends_with("status 401"));
    let pid = bed.pid("t/a");
    let file = bed
        .write("tree.toml", &bed.read("tree.toml").replace("hunter2-old", TOKEN))
        .display()
        .to_string();
    let mut shown =
        bed.client_ok(&["apply", "--dry-run"]) + &bed.client_ok(&["apply", "--dry-run", "--json"]);
    assert!(shown.contains("health.headers.Authorization"), "{shown}");
    shown += &bed.client_ok(&["apply"]);
    bed.wait("the new header to be sent", |bed| {
        bed.row("t/a")["health"]["good"].as_u64() > Some(0)
    });
    assert_eq!(bed.pid("t/a"), pid);
    for command in
        [&["status", "t/a"][..], &["status", "t/nginx"], &["events"], &["plan", &file, "t/a"]]
    {
        shown += &bed.client_ok(command);
        shown += &bed.client_ok(&[command, &["--json"]].concat());
    }
    shown += &bed.output();
    assert!(shown.contains("text/plain") && !shown.contains("hunter2"), "{shown}");
    bed.stop();
}

#[test]
fn a_generated_unit_runs_the_same_probes_and_is_imported_again() {
    let (bed, Ports { good, own, .. }) = site(|_| String::new());
    let dir = bed.path().display().to_string();
    // Without `retry_every`, the misses would take longer than any timeout of the tests.
    let tree = format!(
        "id = \"u\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n\
         ready = {{ http = \"https://127.0.0.1:{good}/private\", ca_file = \"{dir}/ca.pem\", headers.Authorization = \"{TOKEN}\" }}\n\
         [child.health]\nhttp = \"https://127.0.0.1:{own}/shop\"\nstatus = 200\ninsecure_skip_verify = true\n\
         headers.Host = \"shop.test\"\nevery = \"2s\"\nretry_every = \"1ms\"\ntimeout = \"1m\"\nmisses = 60\n"
    );
    let (tree, units) = (bed.write("u.toml", &tree).display().to_string(), format!("{dir}/units"));
    let made = bed.client(&[
        "units",
        "generate",
        &tree,
        "--mode",
        "native",
        "-o",
        &units,
        "--program",
        "/usr/bin/woodward",
    ]);
    assert!(String::from_utf8_lossy(&made.stderr).contains("secret-in-unit"), "{made:?}");
    let unit = format!("{units}/u-a.service");
    assert_eq!(fs::metadata(&unit).expect("it was generated").permissions().mode() & 0o777, 0o600);
    assert!(!bed.client_ok(&["units", "explain", &unit]).contains("hunter2"));

    let text = bed.read("units/u-a.service").replace("\\\n", " ").replace("%%", "%");
    let words = |key: &str| -> Vec<Vec<String>> {
        text.lines().filter_map(|line| shlex::split(line.strip_prefix(key)?)).collect()
    };
    let helper =
        words("ExecStartPost=").into_iter().find(|words| words[1] == "ready").expect("a helper");
    assert!(!helper.concat().contains("hunter2"), "{helper:?}");
    let variables = words("Environment=").concat();
    let socket = UnixDatagram::bind(bed.path().join("notify")).expect("a socket");
    socket.set_read_timeout(Some(wait::timeout())).expect("a timeout");
    let mut command = Command::new(program());
    command.args(&helper[1..]).envs(variables.iter().filter_map(|pair| pair.split_once('=')));
    command
        .env("NOTIFY_SOCKET", bed.path().join("notify"))
        .env("MAINPID", bed.pid("t/nginx").to_string());
    assert!(
        command.stdout(Stdio::null()).stderr(Stdio::null()).status().expect("it starts").success()
    );
    let (deadline, mut misses) = (wait::Deadline::normal(), 0);
    while misses < 60 {
        let mut message = [0; 512];
        let length = socket.recv(&mut message).expect("the helper reports");
        misses +=
            usize::from(String::from_utf8_lossy(&message[..length]).contains("/shop: status 204;"));
        assert!(!deadline.has_passed(), "only {misses} misses");
    }

    let imported = format!("{dir}/imported.toml");
    bed.client(&["units", "import", &units, "-o", &imported]);
    let probes = |file: &str| {
        let plan = woodward::internal::tree::load(file.as_ref(), &Default::default())
            .expect("it is a tree")
            .0;
        let worker = &plan.workers[0];
        (worker.ready.clone(), worker.health.clone(), worker.probe_options.clone())
    };
    assert_eq!(probes(&imported), probes(&tree));
    bed.stop();
}
