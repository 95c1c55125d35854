//! Runs real programs as native units: PostgreSQL, a migration, php-fpm, a Java service and nginx.
//!
//! The harness has its own network namespace, so the fixed ports cannot collide with anything.

use super::bed::{AT_REST, Bed};

const TREE: &str = r#"
id = "shop"
order = "dependencies"
strategy = "rest_for_one"
defaults = { backoff = false, shutdown = "5m", ready = { within = "5m" } }

[[child]]
id = "db"
user = "postgres"
directories = ["/srv/db"]
before_start = ["sh", "-c", "[ -e /srv/db/data ] || /usr/local/postgres/initdb --no-sync -A trust /srv/db/data"]
command = "/usr/local/postgres/postgres -D /srv/db/data -k /srv/db -c fsync=off -c listen_addresses=127.0.0.1"
ready = { exec = "/usr/local/postgres/pg_isready -q -h 127.0.0.1" }
stop = { signal = "SIGINT" }
output = { file = "/var/log/shop/db/postgres.log" }

[[child]]
id = "migrate"
kind = "oneshot"
after = ["db"]
user = "postgres"
command = "/usr/local/postgres/psql -h 127.0.0.1 -v ON_ERROR_STOP=1 -f /srv/shop/migration.sql"
limit = { intensity = 1, period = "1h", exhausted = "park" }

[[child]]
id = "php"
after = ["migrate"]
command = "/usr/local/sbin/php-fpm --nodaemonize --fpm-config /srv/shop/fpm.conf"
environment = { ERROR_LOG = "/dev/stderr" }
ready = { tcp = "127.0.0.1:9000" }
stop = { signal = "SIGQUIT" }

[[child]]
id = "java"
user = "nobody"
command = "java -XX:TieredStopAtLevel=1 -XX:-UsePerfData /srv/shop/Prices.java"
credentials = { price = "/srv/shop/secret" }
ready = { log = "listening" }

[[child]]
id = "web"
after = ["php", "java"]
command = "nginx -e /dev/stderr -c /srv/shop/nginx.conf"
ready = { tcp = "127.0.0.1:8080" }
stop = { signal = "SIGQUIT" }
"#;

const FPM: &str = r#"
[global]
error_log = ${ERROR_LOG}
[www]
user = www-data
listen = 127.0.0.1:9000
pm = static
pm.max_children = 1
"#;

const NGINX: &str = r#"
daemon off;
pid /run/shop-nginx.pid;
events {}
http {
    access_log /dev/stdout;
    server {
        listen 127.0.0.1:8080;
        location /price { proxy_pass http://127.0.0.1:8081; }
        location /item {
            fastcgi_pass 127.0.0.1:9000;
            fastcgi_param REQUEST_METHOD GET;
            fastcgi_param SCRIPT_FILENAME /srv/shop/item.php;
        }
    }
}
"#;

const PHP: &str = r#"<?php echo shell_exec("/usr/local/postgres/psql -h 127.0.0.1 -U postgres -Atc 'table items'");"#;

const JAVA: &str = r#"
import com.sun.net.httpserver.HttpServer;
import java.net.InetSocketAddress;
import java.nio.file.*;

public class Prices {
    public static void main(String[] args) throws Exception {
        byte[] price = Files.readAllBytes(Path.of(System.getenv("CREDENTIALS_DIRECTORY"), "price"));
        HttpServer server = HttpServer.create(new InetSocketAddress("127.0.0.1", 8081), 0);
        server.createContext("/", exchange -> {
            exchange.sendResponseHeaders(200, price.length);
            exchange.getResponseBody().write(price);
            exchange.close();
        });
        server.start();
        System.out.println("listening");
    }
}
"#;

#[test]
fn a_real_stack_runs_as_units_and_waits_for_its_migration() {
    let mut bed = Bed::up();
    let files = [
        ("shop.toml", TREE),
        ("fpm.conf", FPM),
        ("nginx.conf", NGINX),
        ("item.php", PHP),
        ("Prices.java", JAVA),
        ("migration.sql", "create tabel items;"),
        ("secret", "42"),
    ];
    bed.write(&files.map(|(name, text)| (name.to_owned(), text.to_owned())), "/srv/shop");
    // systemd mounts the credentials from another mount namespace, which relies on shared
    // propagation.
    bed.sh("mount --make-shared /run");
    bed.sh("chmod -R a+rX /srv/shop; chmod 600 /srv/shop/secret; mkdir -p /usr/local/sbin
            ln -s $(ls -d /usr/lib/postgresql/*/bin | tail -n 1) /usr/local/postgres
            ln -s $(ls /usr/sbin/php-fpm* | tail -n 1) /usr/local/sbin/php-fpm");
    let report = bed
        .sh("woodward units generate /srv/shop/shop.toml -o /etc/systemd/system --mode native && systemctl daemon-reload");
    assert_eq!(bed.sh("ls /etc/systemd/system/shop-web.service | wc -w"), "1", "{report}");
    let states = "systemctl is-active shop-db shop-migrate shop-php shop-java shop-web | xargs";
    let check = |bed: &mut Bed, script: &str, expected: &str| {
        let seen = bed.sh_unchecked(script);
        assert!(
            seen == expected,
            "{script}\n{seen}\n{}",
            bed.sh("journalctl -o cat -n 80; cat /var/log/shop/db/*")
        );
    };
    let until_idle = |bed: &mut Bed| bed.wait(AT_REST);

    bed.sh_unchecked("systemctl start shop.target");
    bed.wait("systemctl -q is-failed shop-migrate");
    until_idle(&mut bed);
    check(&mut bed, states, "active failed activating active activating");
    check(
        &mut bed,
        "systemctl show -P ExecMainStartTimestampMonotonic shop-php shop-web | xargs",
        "0 0",
    );
    bed.wait(
        "journalctl -o cat | grep -q 'shop-php.service does not start until shop-migrate.service is up'",
    );
    check(&mut bed, "stat -c '%a %U %G' /var/log/shop/db/postgres.log", "640 root postgres");

    bed.sh("echo \"drop table if exists items; create table items as select 'teapot';\" >/srv/shop/migration.sql");
    check(&mut bed, "systemctl start shop-migrate", "");
    bed.wait("systemctl -q is-active shop-web");
    let requests = "curl -s --noproxy '*' http://127.0.0.1:8080/item http://127.0.0.1:8080/price";
    check(&mut bed, requests, "teapot\n42");
    bed.wait("journalctl -o cat -u shop-web | grep -q 'GET /price'");
    bed.wait("journalctl -o cat -u shop-php | grep -q 'ready to handle connections'");

    let before = bed.sh("systemctl show -P InvocationID shop-web");
    bed.sh("systemctl kill --kill-whom=main -s KILL shop-php");
    bed.wait(&format!(
        "[ \"$(systemctl show -P InvocationID shop-web)\" != {before} ] && systemctl -q is-active shop-web"
    ));
    check(&mut bed, requests, "teapot\n42");

    bed.sh("systemctl stop shop.service");
    until_idle(&mut bed);
    check(&mut bed, states, "inactive inactive inactive inactive inactive");
    check(&mut bed, "grep -c 'database system is shut down' /var/log/shop/db/postgres.log", "1");
}
