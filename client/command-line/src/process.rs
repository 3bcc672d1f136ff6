//! Reads what Linux tells about a process in `/proc/PID/stat`.

use std::fs;

/// Values from `/proc/PID/stat`. Times are in clock ticks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Stat {
    /// The id of the process.
    pub id: u32,
    /// Whether the process has ended. It is listed until its parent has waited for it.
    pub has_ended: bool,
    /// The id of its parent. 0 if it has none in this PID namespace.
    pub parent: u32,
    /// The id of its process group. 0 if that belongs to another PID namespace.
    pub group: u32,
    /// Its processor time in user mode.
    pub user_ticks: u64,
    /// Its processor time in the kernel.
    pub system_ticks: u64,
    /// The time in user mode of the children that it has waited for.
    pub reaped_user_ticks: u64,
    /// The time in the kernel of the children that it has waited for.
    pub reaped_system_ticks: u64,
    /// The number of its threads.
    pub threads: u64,
    /// When it started. This tells apart processes that had the same id.
    pub start_ticks: u64,
}

impl Stat {
    /// Reads the values of a process. `None` if `/proc` does not show it.
    pub fn of(id: u32) -> Option<Self> {
        Self::parse(&fs::read(format!("/proc/{id}/stat")).ok()?)
    }

    /// Reads the values of all processes. It may miss those that start meanwhile.
    pub fn all() -> impl Iterator<Item = Self> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries.filter_map(|entry| Self::of(entry.file_name().to_str()?.parse().ok()?))
    }

    /// Parses the content of the file, which begins with `PID (NAME) STATE`. `None` if it is malformed.
    pub fn parse(stat: &[u8]) -> Option<Self> {
        // The name may have any bytes, also spaces and parentheses. No later field has a parenthesis.
        let stat = String::from_utf8_lossy(stat);
        let (id, _) = stat.split_once(' ')?;
        let (_, after_name) = stat.rsplit_once(')')?;
        let fields: Vec<_> = after_name.split_whitespace().collect();
        // Fields are numbered as in proc(5), where the state is field 3.
        let field = |number: usize| fields.get(number - 3).copied();
        Some(Self {
            id: id.parse().ok()?,
            has_ended: matches!(field(3)?, "Z" | "X"),
            parent: field(4)?.parse().ok()?,
            group: field(5)?.parse().ok()?,
            user_ticks: field(14)?.parse().ok()?,
            system_ticks: field(15)?.parse().ok()?,
            reaped_user_ticks: field(16)?.parse().ok()?,
            reaped_system_ticks: field(17)?.parse().ok()?,
            threads: field(20)?.parse().ok()?,
            start_ticks: field(22)?.parse().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &[u8], state: &str) -> Option<Stat> {
        let rest =
            format!(") {state} 34 56 12 0 -1 4194560 5400 0 0 0 250 75 9 8 20 0 3 0 57922 313344000\n");
        Stat::parse(&[b"12 (", name, rest.as_bytes()].concat())
    }

    #[test]
    fn the_name_of_a_process_does_not_shift_its_fields() {
        let expected = Stat {
            id: 12,
            has_ended: false,
            parent: 34,
            group: 56,
            user_ticks: 250,
            system_ticks: 75,
            reaped_user_ticks: 9,
            reaped_system_ticks: 8,
            threads: 3,
            start_ticks: 57_922,
        };
        for name in [&b"node"[..], b"", b"a b", b"node (1) R", b"a) Z 7 \xff", b"((", b")\n)"] {
            assert_eq!(parse(name, "S"), Some(expected), "{name:?}");
        }
    }

    #[test]
    fn a_zombie_and_a_dead_process_have_ended() {
        let has_ended = ["R", "T", "Z", "X"].map(|state| parse(b"node", state).unwrap().has_ended);
        assert_eq!(has_ended, [false, false, true, true]);
    }

    #[test]
    fn an_incomplete_file_has_no_values() {
        assert_eq!(Stat::parse(b""), None);
        assert_eq!(Stat::parse(b"4711 (node) S 1 4711"), None);
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn this_process_is_listed_once_with_its_parent() {
        let own = Stat::all().filter(|process| process.id == std::process::id());
        let parents: Vec<_> = own.map(|process| process.parent).collect();
        assert_eq!(parents, [std::os::unix::process::parent_id()]);
        assert_eq!(Stat::of(u32::MAX), None);
    }
}
