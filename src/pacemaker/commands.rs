//! Translates `woodward cluster` commands into calls of Pacemaker's tools. `move`, `drain` and `start` return
//! when Pacemaker has no actions left.

use super::tools::run_tool;

/// The lifetime of a move constraint, after which Pacemaker drops it if the move could not be made.
const MOVE_LIFETIME: &str = "PT5M";

/// Runs the cluster command `verb`. `get` looks up its parameters by name. An error is a message and an
/// optional hint.
pub fn run_command(verb: &str, get: &dyn Fn(&str) -> Option<String>) -> Result<(), (String, Option<String>)> {
    let plain = |why: String| (why, None);
    let text = |name: &str| get(name).unwrap_or_default();
    let (group, node) = (text("group"), get("node"));
    let settled = || run_tool("crm_resource", &["--wait", "--timeout=300s"]).map(drop).map_err(plain);
    let attribute = |words: &[&str]| run_tool("crm_attribute", words).map(drop).map_err(plain);
    match verb {
        "move" => {
            let mut words = vec!["--move", "--resource", &group, "--lifetime", MOVE_LIFETIME];
            if let Some(node) = &node {
                words.extend(["--node", node]);
            }
            run_tool("crm_resource", &words).map_err(plain)?;
            let moved = settled();
            // `resource-stickiness` keeps the group where it is now. A leftover move constraint would pin it
            // there.
            let cleared =
                run_tool("crm_resource", &["--clear", "--resource", &group]).map(drop).map_err(plain);
            moved.and(cleared)
        }
        "drain" => {
            attribute(&["--node", &text("node"), "--name", "standby", "--update", "on"])?;
            settled()
        }
        "undrain" => attribute(&["--node", &text("node"), "--name", "standby", "--delete"]),
        "maintenance" => {
            attribute(&["--type", "crm_config", "--name", "maintenance-mode", "--update", &text("on")])
        }
        "forgive" => {
            let mut words = vec!["--cleanup", "--resource", &group];
            if let Some(node) = &node {
                words.extend(["--node", node]);
            }
            run_tool("crm_resource", &words).map(drop).map_err(plain)
        }
        "start" => {
            run_tool("crm_resource", &["--cleanup", "--resource", &group]).map_err(plain)?;
            let role = [
                "--resource",
                &group,
                "--meta",
                "--set-parameter",
                "target-role",
                "--parameter-value",
                "Started",
            ];
            run_tool("crm_resource", &role).map_err(plain)?;
            settled()
        }
        "confirm" => run_tool("stonith_admin", &["--confirm", &text("node")]).map(drop).map_err(plain),
        verb => Err((
            format!("cannot {verb}: this command is not available with Pacemaker"),
            Some("see docs/guides/pacemaker.md for the equivalent".to_owned()),
        )),
    }
}
