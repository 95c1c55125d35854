//! A relay in front of etcd that delays one write, so that later requests overtake it.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Once};
use std::thread::{sleep, spawn};
use std::time::Duration;

use base64ct::{Base64, Encoding};

use crate::support::etcd::Etcd;

pub struct SlowWrite {
    url: String,
    delay: Arc<Once>,
}

impl SlowWrite {
    /// Delays the first write of a value that contains `text`. Repeats of it wait until then too.
    pub fn start(etcd: &Etcd, text: &'static str, duration: Duration) -> SlowWrite {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let member = etcd.url(0).replace("http://", "");
        let delay = Arc::new(Once::new());

        let shared = delay.clone();
        spawn(move || {
            for client in listener.incoming().flatten() {
                let Ok(server) = TcpStream::connect(&member) else { continue };
                let delay = shared.clone();
                spawn(move || {
                    relay(&client, &server, |request| {
                        if writes(request, text) {
                            delay.call_once(|| sleep(duration));
                        }
                    })
                });
            }
        });
        SlowWrite { url, delay }
    }

    pub fn url(&self) -> &str {
        &self.url
    }

    pub fn has_delayed(&self) -> bool {
        self.delay.is_completed()
    }
}

/// Copies in both directions until one side closes, and shows each request to `inspect` first.
fn relay(mut client: &TcpStream, mut server: &TcpStream, inspect: impl Fn(&[u8])) {
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let _ = io::copy(&mut server, &mut client);
            let _ = client.shutdown(Shutdown::Both);
        });

        let mut buffer = vec![0; 1 << 16];
        while let Ok(length @ 1..) = client.read(&mut buffer) {
            inspect(&buffer[..length]);
            if server.write_all(&buffer[..length]).is_err() {
                break;
            }
        }
        let _ = server.shutdown(Shutdown::Both);
    });
}

/// The gateway of etcd takes values as Base64 in JSON strings.
fn writes(request: &[u8], text: &str) -> bool {
    String::from_utf8_lossy(request)
        .split('"')
        .filter_map(|string| Base64::decode_vec(string).ok())
        .any(|value| String::from_utf8_lossy(&value).contains(text))
}
