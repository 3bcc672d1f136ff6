//! Finds facts about the machine in the texts of `/proc/cpuinfo` and `/proc/meminfo`.

use super::UNKNOWN;

/// The field of `/proc/cpuinfo` that has the processor model. Its name depends on the architecture. In order,
/// these names are for: x86 and some ARM processors; LoongArch; MIPS; POWER; RISC-V.
const MODEL: [&str; 5] = ["model name", "Model Name", "cpu model", "cpu", "uarch"];

/// Fields of `/proc/cpuinfo` that identify an ARM processor by numbers. For most ARM processors, Linux gives
/// no name.
const ARM_MODEL: [&str; 4] = ["CPU implementer", "CPU part", "CPU variant", "CPU revision"];

/// Model of the processors, from `/proc/cpuinfo`: the name of the first processor. For most ARM processors,
/// Linux gives no name. The result then has the numbers that identify each kind of processor.
pub(super) fn cpu_model(cpuinfo: &str) -> String {
    if let Some(model) = MODEL.iter().find_map(|name| field(cpuinfo, name)) {
        return model.to_owned();
    }
    let mut models = Vec::new();
    for processor in cpuinfo.split("\n\n") {
        let numbers = ARM_MODEL
            .map(|name| Some(format!("{} {}", name.trim_start_matches("CPU "), field(processor, name)?)));
        let numbers: Vec<_> = numbers.into_iter().flatten().collect();
        let model = format!("ARM {}", numbers.join(" "));
        if !numbers.is_empty() && !models.contains(&model) {
            models.push(model);
        }
    }
    if models.is_empty() { UNKNOWN.to_owned() } else { models.join(" and ") }
}

/// Whether this machine is virtual, according to a flag in `/proc/cpuinfo`. None if this is unknown, as on
/// all processors except x86.
pub(super) fn is_virtual(cpuinfo: &str) -> Option<bool> {
    field(cpuinfo, "flags").map(|flags| flags.split(' ').any(|flag| flag == "hypervisor"))
}

/// Memory in bytes, from `/proc/meminfo`. 0 if the file does not say.
pub(super) fn memory_bytes(meminfo: &str) -> u64 {
    let kibibytes = field(meminfo, "MemTotal").and_then(|value| value.trim_end_matches(" kB").parse().ok());
    kibibytes.map_or(0, |kibibytes: u64| kibibytes * 1024)
}

/// The value in the first line of the form `name: value`.
fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines()
        .filter_map(|line| line.split_once(':'))
        .find(|(key, _)| key.trim() == name)
        .map(|(_, value)| value.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_machine_is_read_from_its_files() {
        assert_eq!(memory_bytes("MemFree: 3 kB\nMemTotal:       2048 kB\n"), 2 << 20);
        assert_eq!(memory_bytes(""), 0);
        assert_eq!(cpu_model("processor\t: 0\nmodel name\t: Fast: 3\nmodel name\t: Slow\n"), "Fast: 3");
        assert_eq!(cpu_model("Processor : ARM\n"), "unknown");
    }

    #[test]
    fn processors_of_arm_are_told_apart_by_their_numbers() {
        let core = |part: &str| {
            format!(
                "BogoMIPS\t: 50.00\nCPU implementer\t: 0x41\nCPU architecture: 8\nCPU variant\t: 0x3\nCPU part\t: {part}\n\
                 CPU revision\t: 1\n\n"
            )
        };
        let model = |part: &str| format!("ARM implementer 0x41 part {part} variant 0x3 revision 1");
        assert_eq!(cpu_model(&core("0xd0c").repeat(4)), model("0xd0c"));
        assert_eq!(
            cpu_model(&(core("0xd03") + &core("0xd09"))),
            format!("{} and {}", model("0xd03"), model("0xd09"))
        );
    }

    #[test]
    fn a_virtual_machine_is_known_by_its_processors_flag() {
        assert_eq!(is_virtual("flags\t\t: fpu vme hypervisor lahf_lm\n"), Some(true));
        assert_eq!(is_virtual("flags\t\t: fpu vme nohypervisor\n"), Some(false));
        assert_eq!(is_virtual("Features : fp asimd\n"), None);
    }
}
