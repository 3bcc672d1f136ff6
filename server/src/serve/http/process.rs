//! Metrics of the whole process. They have the names that other programs also use, so that dashboards for any
//! program can show them.

use std::fs;
use std::time::{Duration, SystemTime};

use rustix::param::page_size;
use rustix::time::{ClockId, clock_gettime};

use super::exposition::Exposition;

/// The metrics in Prometheus' text format. `started` is when the process has started.
pub(super) fn metrics(started: SystemTime) -> String {
    let mut text = Exposition::default();
    text.counter("process_cpu_seconds_total", "CPU time that this process has used.")
        .value(processor_time().as_secs_f64());
    text.gauge("process_start_time_seconds", "When this process has started, in seconds since 1970.")
        .value(started.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs());
    if let Some(bytes) = resident_bytes() {
        text.gauge("process_resident_memory_bytes", "Memory that this process takes.").value(bytes);
    }
    text.into_text()
}

fn processor_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

/// The memory of this process; `None` if the system does not tell it.
fn resident_bytes() -> Option<u64> {
    let pages = fs::read_to_string("/proc/self/statm").ok()?;
    Some(pages.split(' ').nth(1)?.parse::<u64>().ok()? * page_size() as u64)
}
