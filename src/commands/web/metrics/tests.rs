//! Tests the metrics text for given daemon responses.

use woodward_model::util::report::Code;

use super::*;

pub(in crate::web) fn text(reading: &Told) -> String {
    text_with_absent(reading, &Report::default(), Format::Openmetrics)
}

fn responses(path: &str) -> Told {
    let row = serde_json::json!({
        "path": path, "kind": "service", "state": "parked", "pid": null, "generation": 3, "restarts": 2,
        "since": "2026-11-21T00:00:00.000Z", "reason": null, "held": null, "next": null, "exit": null,
        "strategy": null, "limit": {"used": 2, "intensity": 5, "period": 60}, "waits_for": null,
        "dropped_lines": 7, "status_text": null, "health": null, "condition": "failed",
    });
    let usage = serde_json::json!([{
        "path": path, "generation": 3, "restarts": {"signal": 2, "manual": 1}, "ready_ms": 1500,
        "used": {"cpu_us": 2_500_000, "cpu_max": 0.5, "memory": 4096, "memory_max": null, "tasks": 2,
                 "tasks_max": null, "pressure": {"cpu_us": 250_000, "io_us": 0, "memory_us": 0}},
    }]);
    let daemon = serde_json::json!({
        "woodward": "0.1.0", "pid": 7, "host": "h", "started": "1970-01-01T00:00:01.500Z", "trees": ["t"],
        "dropped": 0,
    });

    let answer = DaemonAnswer {
        daemon: serde_json::from_value(daemon).unwrap(),
        report: serde_json::from_value(serde_json::json!([row])).unwrap(),
        usage: serde_json::from_value(usage).unwrap(),
        problems: AllProblems::default(),
        cluster: None,
        revisions: Vec::new(),
        channels: Vec::new(),
    };
    Told {
        all: vec![answer],
        silent: Some(Failure::new(Code::TryAgain, "cannot hear from another\nnor from a third")),
    }
}

#[test]
fn each_child_has_state_restart_and_usage_metrics() {
    let text = text(&responses("t/a"));
    for line in [
        "# TYPE woodward_restarts counter",
        "woodward_up 1",
        "woodward_silent 2",
        "woodward_daemon_info{tree=\"t\",version=\"0.1.0\"} 1",
        "woodward_daemon_start_time_seconds{tree=\"t\"} 1.5",
        "woodward_child_up{tree=\"t\",path=\"t/a\"} 0",
        "woodward_state{tree=\"t\",path=\"t/a\",state=\"parked\"} 1",
        "woodward_condition{tree=\"t\",path=\"t/a\",condition=\"failed\"} 1",
        "woodward_restart_intensity{tree=\"t\",path=\"t/a\"} 5",
        "woodward_restarts_total{tree=\"t\",path=\"t/a\",reason=\"signal\"} 2",
        "woodward_child_readiness_seconds{tree=\"t\",path=\"t/a\"} 1.5",
        "# UNIT woodward_child_cpu_seconds seconds",
        "woodward_child_cpu_seconds_total{tree=\"t\",path=\"t/a\"} 2.5",
        "woodward_child_pressure_seconds_total{tree=\"t\",path=\"t/a\",resource=\"cpu\"} 0.25",
        "woodward_child_dropped_lines_total{tree=\"t\",path=\"t/a\"} 7",
    ] {
        assert!(text.lines().any(|other| other == line), "no {line} in\n{text}");
    }
    assert!(!text.contains("memory_limit"), "a family without samples has no head:\n{text}");
    assert!(text.ends_with("\n# EOF\n"));
}

#[test]
fn label_values_are_escaped() {
    let text = text(&responses("t/a\"} 1\nb\\"));
    assert!(text.contains(r#"woodward_child_up{tree="t",path="t/a\"} 1\nb\\"} 0"#), "{text}");
}

#[test]
fn without_a_daemon_woodward_up_is_zero() {
    assert_eq!(
        text(&Told::default()),
        "# TYPE woodward_up gauge\n\
         # HELP woodward_up 1 if at least one daemon responds, or the host has native units.\n\
         woodward_up 0\n\
         # TYPE woodward_silent gauge\n\
         # HELP woodward_silent Number of daemons that do not respond. Their trees are not reported.\n\
         woodward_silent 0\n# EOF\n"
    );
}

#[cfg(feature = "web")]
#[test]
fn the_accept_header_chooses_the_format() {
    let prometheus_2 =
        "application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5,*/*;q=0.1";
    for accept in ["", "*/*", prometheus_2] {
        assert_eq!(Format::accepted_by(accept), Format::Openmetrics, "{accept}");
    }
    for accept in
        ["text/plain", "text/plain;version=0.0.4;q=0.7, application/openmetrics-text; q=0.3"]
    {
        assert_eq!(Format::accepted_by(accept), Format::Prometheus, "{accept}");
    }
}
