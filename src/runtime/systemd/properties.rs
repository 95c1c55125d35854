//! Parses the output of `systemctl show`.

/// The properties that show how the last run of a unit has ended.
pub const RUN_PROPERTIES: &str = "ActiveState,Result,RemainAfterExit,ExecMainExitTimestampMonotonic,\
    InactiveExitTimestampMonotonic,ActiveEnterTimestampMonotonic,ActiveExitTimestampMonotonic";

/// The output of `systemctl show` for one unit.
#[derive(Default)]
pub struct UnitProperties(Vec<(String, String)>);

impl UnitProperties {
    /// Parses the output for one unit. For several units, [`UnitProperties::all`] returns the
    /// values of each.
    pub fn parse(text: &str) -> UnitProperties {
        let pairs = text.lines().filter_map(|line| line.split_once('='));
        UnitProperties(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect())
    }

    /// Parses the output for several units, in their order.
    pub fn parse_each(text: &str) -> Vec<UnitProperties> {
        text.split_terminator("\n\n").map(UnitProperties::parse).collect()
    }

    pub fn active_state(&self) -> ActiveState {
        match self.get("ActiveState") {
            "" => ActiveState::Unknown,
            "active" => ActiveState::Active,
            "reloading" => ActiveState::Reloading,
            "refreshing" => ActiveState::Refreshing,
            "activating" => ActiveState::Activating,
            "deactivating" => ActiveState::Deactivating,
            "inactive" => ActiveState::Inactive,
            "failed" => ActiveState::Failed,
            _ => ActiveState::Other,
        }
    }

    /// Returns the commands of a property such as `ExecStartPre`.
    pub fn commands<'p>(&'p self, name: &'p str) -> impl Iterator<Item = ExecCommand<'p>> {
        self.all(name).filter_map(ExecCommand::parse)
    }

    /// Returns the value of a property, or an empty string.
    pub fn get<'p>(&'p self, name: &'p str) -> &'p str {
        self.all(name).next().unwrap_or_default()
    }

    /// Returns the units in a property such as `After`. systemctl quotes a name that has a
    /// backslash.
    pub(crate) fn units(&self, name: &str) -> Vec<String> {
        let unquote =
            |word: &str| match word.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
                Some(quoted) => quoted.replace("\\\\", "\\"),
                None => word.to_owned(),
            };
        self.get(name).split_whitespace().map(unquote).collect()
    }

    /// Returns the value of a numeric property, or 0.
    pub fn number(&self, name: &str) -> u64 {
        self.get(name).parse().unwrap_or_default()
    }

    /// Returns whether systemd has queued or begun a start, stop or reload of the unit.
    pub fn has_job(&self) -> bool {
        !["", "0"].contains(&self.get("Job"))
    }

    pub fn is_active(&self) -> bool {
        matches!(
            self.active_state(),
            ActiveState::Active | ActiveState::Reloading | ActiveState::Refreshing
        )
    }

    /// Returns whether a unit that is down was stopped while it was up. It needs
    /// [`RUN_PROPERTIES`].
    pub fn was_stopped(&self) -> bool {
        self.was_up() && !self.has_exited() && self.get("Result") != "watchdog"
    }

    /// Returns whether a unit that is down has exited normally by itself. It needs
    /// [`RUN_PROPERTIES`].
    pub fn has_finished(&self) -> bool {
        self.was_up() && self.has_exited() && self.get("Result") == "success"
    }

    fn was_up(&self) -> bool {
        let began = self.number("InactiveExitTimestampMonotonic");
        began > 0 && self.number("ActiveEnterTimestampMonotonic") >= began
    }

    /// A stopped unit leaves the active state before its process exits. A process that exits by
    /// itself is first.
    fn has_exited(&self) -> bool {
        self.get("RemainAfterExit") != "yes"
            && self.number("ExecMainExitTimestampMonotonic")
                <= self.number("ActiveExitTimestampMonotonic")
    }

    /// Returns the values of a property that has one line for each.
    pub fn all<'p>(&'p self, name: &'p str) -> impl Iterator<Item = &'p str> {
        self.0.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }
}

/// The property `ActiveState`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ActiveState {
    Active,
    Reloading,
    Refreshing,
    Activating,
    Deactivating,
    Inactive,
    Failed,
    /// A state that woodward does not act on, such as `maintenance`.
    Other,
    /// systemd has not reported the state.
    #[default]
    Unknown,
}

impl ActiveState {
    pub fn is_down(self) -> bool {
        matches!(self, ActiveState::Inactive | ActiveState::Failed)
    }

    pub fn is_changing(self) -> bool {
        matches!(self, ActiveState::Activating | ActiveState::Deactivating)
    }
}

/// A command of a unit, with the result of its last run.
#[derive(Debug, PartialEq, Eq)]
pub struct ExecCommand<'p> {
    /// The command line. systemctl does not quote it, so an argument with spaces becomes several
    /// words.
    pub words: Vec<&'p str>,
    pub ignores_errors: bool,
    /// The process ID, unless systemd has not created a process.
    pub pid: Option<u32>,
    /// The exit code, unless the process still runs or was killed.
    pub exit_code: Option<u8>,
}

impl<'p> ExecCommand<'p> {
    fn parse(value: &'p str) -> Option<ExecCommand<'p>> {
        let (_, rest) = value.split_once(" ; argv[]=")?;
        // The command line may contain any text, so its end is searched from the right. A line
        // break in it cuts off the other fields.
        let (line, fields) = rest.split_at(rest.rfind(" ; ignore_errors=").unwrap_or(rest.len()));
        let field = |name: &str| {
            fields.split(' ').find_map(|field| field.strip_prefix(name)?.strip_prefix('='))
        };

        let exit_code = match (field("code"), field("status")) {
            (Some("exited"), Some(status)) => {
                status.split('/').next().and_then(|code| code.parse().ok())
            }
            _ => None,
        };
        Some(ExecCommand {
            words: line.split(' ').collect(),
            ignores_errors: field("ignore_errors") == Some("yes"),
            pid: field("pid").and_then(|pid| pid.parse().ok()).filter(|pid| *pid != 0),
            exit_code,
        })
    }

    /// Returns the arguments, if this command calls `woodward units SUBCOMMAND`.
    pub fn helper_arguments(&self, subcommand: &str) -> Option<&[&'p str]> {
        let at = self.words.windows(2).position(|pair| pair == ["units", subcommand])?;
        Some(&self.words[at + 2..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_unit_has_its_own_properties() {
        let units = UnitProperties::parse_each("ActiveState=failed\nStatusText=a=b\n\nJob=7\n");

        let read: Vec<_> = units
            .iter()
            .map(|it| (it.active_state(), it.get("StatusText"), it.has_job()))
            .collect();
        assert_eq!(read, [(ActiveState::Failed, "a=b", false), (ActiveState::Unknown, "", true)]);
    }

    #[test]
    fn the_arguments_of_a_command_are_not_taken_for_its_result() {
        let unit = UnitProperties::parse(
            "ExecStartPre={ path=/w ; argv[]=/w units admit pid=0 ; ignore_errors=no ; start_time=[n/a] ; \
             stop_time=[n/a] ; pid=41 ; code=exited ; status=217 }\n\
             ExecStartPre={ path=/x ; argv[]=/x ; ignore_errors=yes ; start_time=[n/a] ; stop_time=[n/a] ; \
             pid=0 ; code=(null) ; status=0/0 }",
        );

        let commands: Vec<_> = unit.commands("ExecStartPre").collect();
        let results: Vec<_> =
            commands.iter().map(|it| (it.ignores_errors, it.pid, it.exit_code)).collect();
        assert_eq!(results, [(false, Some(41), Some(217)), (true, None, None)]);
        assert_eq!(commands[0].helper_arguments("admit"), Some(&["pid=0"][..]));
        assert_eq!(commands[1].helper_arguments("admit"), None);
    }
}
