//! The resources that a process and the whole machine used.

use serde::{Deserialize, Serialize};

/// Resource use of a process between two moments.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Usage {
    /// Processor time that the threads spent in the program's own code, in seconds. With several threads, it
    /// may exceed the elapsed time.
    pub cpu_user_s: f64,
    /// Processor time that the kernel spent on this process, in seconds.
    pub cpu_system_s: f64,
    /// Memory at the end of the measured time, in bytes.
    pub rss_bytes: u64,
    /// Highest memory use since the process started, in bytes. It may have occurred before the measured time.
    pub rss_peak_bytes: u64,
    /// Bytes that the kernel wrote to storage for this process, in whole pages. 0 on a file system in memory.
    /// Null if the kernel does not say.
    pub storage_write_bytes: Option<u64>,
    /// Bytes that the process passed to write calls, for files and other targets. Bytes sent with socket
    /// calls are not included. Null if the kernel does not say.
    pub write_call_bytes: Option<u64>,
    /// How often threads went to sleep to wait for something. Only threads that were still running at the end
    /// of the measured time count.
    pub switches_voluntary: u64,
    /// How often the kernel took a processor away from a thread that still had work. This happens on a busy
    /// machine. Only threads that were still running at the end of the measured time count.
    pub switches_involuntary: u64,
    /// Number of threads at the end of the measured time.
    pub threads: u64,
}

impl Usage {
    /// Total processor time, in seconds.
    pub fn cpu_s(&self) -> f64 {
        self.cpu_user_s + self.cpu_system_s
    }
}

/// Resource use of the machine between two moments. Shares are fractions of the time of all processors, from
/// 0 to 1.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct MachineUsage {
    /// Number of processors that were online.
    pub cores: u64,
    /// Time of all processors together, in seconds, whether they worked or not.
    pub core_s: f64,
    /// Share of the time in which processors worked, for any program or the kernel.
    pub busy_share: f64,
    /// Share of the time in which processors were idle while a thread waited for a disk.
    pub iowait_share: f64,
    /// Share of the time in which processors had work, but the host of this virtual machine ran something
    /// else.
    pub steal_share: f64,
    /// Mean number of threads that were running, ready to run, or waiting for a disk, over the last minute.
    /// Null if the system does not say.
    pub load_1m: Option<f64>,
    /// How much threads were held up by a lack of resources. Null if the system does not say.
    pub pressure: Option<Pressure>,
}

/// Fractions of the elapsed time, from 0 to 1, in which threads were held up by a lack of resources (Linux's
/// pressure stall information).
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Pressure {
    /// Time in which at least one thread was ready to run and had no processor.
    pub cpu_some_share: f64,
    /// Time in which at least one thread waited for a disk.
    pub io_some_share: f64,
    /// Time in which threads waited for a disk and no thread worked.
    pub io_full_share: f64,
}
