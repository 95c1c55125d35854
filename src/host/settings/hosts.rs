//! The `[hosts]` table, which names groups of hosts for `-H`. Only files can set it.

use woodward_model::util::sort::StableSort;

/// The selector for the hosts of all groups.
pub const ALL: &str = "all";

/// The groups of hosts, in the order in which they were written.
#[derive(Clone, Debug, Default)]
pub struct Groups(Vec<(String, Vec<String>)>);

impl Groups {
    /// Adds a group, or replaces the group of that name.
    pub fn set(&mut self, name: &str, hosts: Vec<String>) {
        match self.0.iter_mut().find(|(known, _)| known == name) {
            Some((_, known)) => *known = hosts,
            None => self.0.push((name.to_owned(), hosts)),
        }
    }

    #[cfg(feature = "full")]
    pub fn get(&self, name: &str) -> Option<&[String]> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, hosts)| hosts.as_slice())
    }

    /// Returns the hosts of all groups. A host may occur several times.
    #[cfg(feature = "full")]
    pub fn hosts(&self) -> impl Iterator<Item = &String> {
        self.0.iter().flat_map(|(_, hosts)| hosts)
    }

    /// Adds the groups of a `[hosts]` table. Returns the errors, each with its offset in the file.
    pub(super) fn read(
        &mut self,
        value: &toml::Spanned<toml::de::DeValue<'_>>,
    ) -> Vec<(usize, String)> {
        let Some(table) = value.get_ref().as_table() else {
            return vec![(
                value.span().start,
                "hosts: expected a table such as [hosts] antennas = [\"dv01\"]".to_owned(),
            )];
        };

        let mut groups: Vec<_> = table.iter().collect();
        groups.stable_sort_by_key(|(name, _)| name.span().start);

        let mut errors = Vec::new();
        for (key, list) in groups {
            let name: &str = key.get_ref();
            match read_group(name, list.get_ref()) {
                Ok(hosts) => self.set(name, hosts),
                Err(why) => errors.push((key.span().start, format!("hosts.{name}: {why}"))),
            }
        }
        errors
    }
}

/// Checks the name of a group, and returns its hosts.
fn read_group(name: &str, list: &toml::de::DeValue<'_>) -> Result<Vec<String>, String> {
    if name == ALL {
        return Err("this group name is reserved: it selects the hosts of all groups".to_owned());
    }
    check_host_name(name)?;
    let hosts: Option<Vec<String>> = list.as_array().and_then(|list| {
        list.iter().map(|host| host.get_ref().as_str().map(str::to_owned)).collect()
    });
    let hosts = hosts.ok_or("expected a list of host names")?;
    for host in &hosts {
        check_host_name(host).map_err(|why| format!("{host:?}: {why}"))?;
    }
    Ok(hosts)
}

/// Checks that ssh cannot take `name` for an option, and that it means nothing to a shell. ssh
/// substitutes host names into the shell commands of its configuration.
pub fn check_host_name(name: &str) -> Result<(), &'static str> {
    let is_valid = |part: &str| {
        part.starts_with(|c: char| c.is_ascii_alphanumeric() || "_:".contains(c))
            && part.chars().all(|c| c.is_ascii_alphanumeric() || "_.:-".contains(c))
    };
    if name.len() <= 255 && name.splitn(2, '@').all(is_valid) {
        Ok(())
    } else {
        Err(
            "a name is [USER@]HOST with letters, digits and _ . : -, and does not start with - or .",
        )
    }
}
