//! Tests of CORBA calls against a TANGO device server, and of devices against an INDI driver.

use std::process::Command;

use crate::supervision::devices::{PORT, Plug};
use crate::support::bed::{Bed, free_port};

/// A device whose command holds the device's lock for ever, while its ORB keeps responding.
const CAMERA: &str = "import time
from tango.server import Device, command
class Camera(Device):
    @command
    def Expose(self):
        open('exposing', 'w').close()
        time.sleep(10**6)
Camera.run_server()
";

#[test]
fn a_hung_tango_device_fails_a_call_although_it_can_be_located() {
    let (mut bed, port) = (Bed::new(), free_port());
    bed.write("camera.py", CAMERA);
    let object = format!("corbaloc = 'corbaloc:iiop:127.0.0.1:{port}/site/camera/1'");
    let watcher = |id: &str, keys: &str| {
        format!(
            "[[child]]\nid = '{id}'\ncommand = 'sleep 1000'\n\
             health = {{ {object}, every = '200ms', timeout = '1m', action = 'report', {keys} }}\n"
        )
    };
    let tree = format!(
        "id = 't'\n[[child]]\nid = 'camera'\nworking_directory = '${{dir}}'\nshutdown = 'brutal_kill'\n\
         command = '/usr/bin/python3 camera.py site -nodb -dlist site/camera/1 -ORBendPoint giop:tcp:127.0.0.1:{port}'\n\
         ready = {{ {object}, operation = '_get_state' }}\n{}{}{}",
        watcher("calls", "operation = '_get_state'"),
        watcher("locates", "misses = 3"),
        watcher("misspelled", "operation = 'stat'"),
    );
    bed.run(&[bed.write("tree.toml", &tree)]);
    bed.wait_until_up();
    let reason = |bed: &Bed, id: &str| bed.row(&format!("t/{id}"))["condition_reason"].to_string();
    bed.wait("a successful call", |bed| bed.row("t/calls")["health"]["good"].as_u64() > Some(0));
    bed.wait("an unknown operation", |bed| {
        reason(bed, "misspelled").contains("stat raised BAD_OPERATION")
    });

    let expose = format!(
        "import tango; tango.DeviceProxy('tango://127.0.0.1:{port}/site/camera/1#dbase=no').Expose()"
    );
    bed.wait("the device to hang", |bed| {
        Command::new("/usr/bin/python3")
            .args(["-c", &expose])
            .output()
            .expect("Python is installed");
        bed.path().join("exposing").exists()
    });
    bed.wait("the call to fail", |bed| reason(bed, "calls").contains("_get_state raised"));
    assert_eq!(bed.row("t/locates")["condition"], "healthy");
    bed.stop();
}

#[test]
fn an_indi_driver_opens_its_serial_port_again_after_a_replug() {
    let port = free_port();
    let set = |property: &str| {
        format!("['indi_setprop', '-t', '60', '-p', '{port}', 'LX200 Basic.{property}']")
    };
    let bed = Bed::started(&format!(
        "id = 't'\nstrategy = 'rest_for_one'\nintensity = 0\n{PORT}[[child]]\nid = 'indi'\n\
         command = ['indiserver', '-p', '{port}', '-u', '${{dir}}/indi', 'indi_lx200basic']\n\
         environment = {{ HOME = '${{dir}}' }}\nready = {{ tcp = '127.0.0.1:{port}' }}\nafter_ready = [{}, {}, {}]\n",
        set("DEVICE_AUTO_SEARCH.INDI_ENABLED=Off;INDI_DISABLED=On"),
        set("DEVICE_PORT.PORT=${dir}/by-id/mount"),
        set("CONNECTION.CONNECT=On"),
    ));
    for _ in 0..2 {
        let plug = Plug::new(&bed);
        bed.wait("the driver to address the mount", |_| {
            nix::unistd::read(&plug.terminal, &mut [0]).is_ok_and(|count| count > 0)
        });
        drop(plug);
        bed.wait("the server to stop", |bed| bed.state("t/indi") == "waiting");
    }
    bed.stop();
}
