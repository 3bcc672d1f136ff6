//! The other threads of a node: they write the log and checkpoints, and do jobs in the background.

use std::cell::Cell;
use std::time::Instant;

use super::event_loop::{disk_answering, wait_until};
use super::faults::some_kept;
use super::network::Host;
use super::seed::{MILLISECOND, Moment, SECOND, below, instant, now, one_in, one_of};
use super::tasks::{sleep, within};
use super::{Notice, Scenario, World, with};
use crate::node::Event;
use crate::sim::process::Process;
use crate::storage::log::{LogCommand, LogEvent};

/// If a job takes longer than this, the leader often changes meanwhile.
const LONG_JOB: Moment = 300 * MILLISECOND;

#[derive(Default)]
pub(crate) struct Threads {
    /// The commands that the log has not taken yet.
    log_commands: Vec<(Instant, LogCommand)>,
    submitted: event_listener::Event,
    /// When the log began its present step, such as a write with its sync.
    pub(crate) log_step_began: Option<Moment>,
    writes_checkpoint: bool,
}

impl Threads {
    pub(super) fn submit_to_log(&mut self, command: LogCommand) {
        self.log_commands.push((instant(now()), command));
        self.submitted.notify(1);
    }
}

/// The thread of the log.
pub(super) async fn write_log<S: Scenario>(host: Host) {
    loop {
        let mut bytes = with(|world: &mut World<S>| world.take_log_commands(host));
        while let Some(time) = with(|world: &mut World<S>| world.begin_log_step(host, &mut bytes)) {
            sleep(time).await;
            wait_until::<S>(host, |machine| machine.drive.log_stalled_until).await;
            disk_answering::<S>(host).await;
            let Some(event) = with(|world: &mut World<S>| world.end_log_step(host)) else { break };
            let has_failed = matches!(event, LogEvent::Failed(_));
            with(|world: &mut World<S>| world.report(host, Event::Log(event), 0));
            if has_failed {
                return;
            }
        }
        wait_for_log_commands::<S>(host).await;
    }
}

/// Without commands, the log goes on to repeat a write that has found no room, or to mark what is durable.
async fn wait_for_log_commands<S: Scenario>(host: Host) {
    let (patience, submitted) = with(|world: &mut World<S>| {
        let life = world.life(host);
        let patience = match () {
            () if !life.threads.log_commands.is_empty() => Some(0),
            () if life.process.log.is_blocked() => Some(100 * MILLISECOND),
            () if life.process.log.needs_mark() => Some(10 * MILLISECOND),
            () if life.process.log.awaits_commit() => Some(1000 * MILLISECOND),
            () => None,
        };
        (patience, life.threads.submitted.listen())
    });
    match patience {
        Some(patience) => _ = within(patience, submitted).await,
        None => submitted.await,
    }
}

impl<S: Scenario> World<S> {
    /// Returns the bytes of the new entries.
    fn take_log_commands(&mut self, host: Host) -> usize {
        let held = self.life(host).held_commands;
        S::notice(self, host, Notice::LogTakes { held });
        let life = self.life(host);
        let log = &mut life.process.log;
        if life.threads.log_commands.is_empty() && (log.needs_mark() || log.awaits_commit()) {
            log.request_durable_mark();
        }
        let mut bytes = 0;
        for (at, command) in life.threads.log_commands.drain(..) {
            if let LogCommand::Append { entries, .. } = &command {
                bytes += entries.len();
            }
            life.process.log.push(at, command);
        }
        bytes
    }

    /// Returns how long the step takes; none if the log has nothing to do.
    fn begin_log_step(&mut self, host: Host, unwritten: &mut usize) -> Option<Moment> {
        if self.life(host).process.log.is_idle() {
            return None;
        }
        // The time for the bytes belongs to the step that writes them, as the node judges its disk by that step.
        let bytes =
            if self.life(host).process.log.has_segments_to_drop() { 0 } else { std::mem::take(unwritten) };
        self.life(host).threads.log_step_began = Some(now());
        let drive = &mut self.machines[host].drive;
        let mut time = drive.write_time(bytes);
        if below(1000) < drive.plan.slow_in_1000 {
            // After the faults, two slow steps in a row must not count as a stall.
            time += below(if self.is_faulty { drive.plan.slow_max } else { 50 * MILLISECOND });
        }
        if bytes > 0 && std::mem::take(&mut drive.crashes_in_write) {
            time += 50 * MILLISECOND;
            self.later(host, below(30 * MILLISECOND), |world, host| {
                world.kill(host, Some(some_kept()));
                world.after(below(20 * MILLISECOND), move |world| world.start(host));
            });
        }
        Some(time)
    }

    fn end_log_step(&mut self, host: Host) -> Option<LogEvent> {
        let machine = &mut self.machines[host];
        let life = machine.life.as_mut()?;
        machine.drive.limit(&machine.disk);
        machine.disk.fail(machine.drive.fault_of_log());
        // The log reads its clock before and after the write.
        let reading = Cell::new(life.threads.log_step_began.take()?);
        let done = life.process.log.step(|| instant(reading.replace(now())));
        life.may_die |= machine.disk.faults_met() > 0 && std::mem::take(&mut machine.drive.fails_sync);
        machine.disk.fail(None);
        done.unwrap_or_else(|error| Some(LogEvent::Failed(error)))
    }

    /// Lets the checkpoint's thread work until it has something to report.
    pub(super) fn write_checkpoint(&mut self, host: Host, bytes: usize) {
        if std::mem::replace(&mut self.life(host).threads.writes_checkpoint, true) {
            return;
        }
        let pause = below(if self.is_job_late(host) { 200 } else { 3 } * MILLISECOND);
        let time = pause + self.machines[host].drive.write_time(bytes);
        self.on_disk(host, time, move |world| {
            let life = world.life(host);
            life.threads.writes_checkpoint = false;
            match life.process.work_checkpoint() {
                Some(event) => world.report(host, Event::Checkpoint(event), 0),
                None if life.process.takes_checkpoint() => world.write_checkpoint(host, 0),
                None => {}
            }
        });
    }

    /// Runs a job at any moment between now and its report. Reports come in any order, and some take seconds. By then
    /// the log may be truncated, and another node may lead.
    pub(super) fn in_background(
        &mut self,
        host: Host,
        job: impl FnOnce(&mut Process) -> Option<Event<'static>> + 'static,
    ) {
        let whole = below(if self.is_job_late(host) { 3 * SECOND } else { 2 * MILLISECOND });
        let cluster = self.machines[host].cluster;
        if let Some(leader) = self.leader_of(cluster).filter(|_| whole > LONG_JOB && one_in(3)) {
            self.during_faults(below(LONG_JOB), move |world| world.transfer_leadership(leader, None));
        }
        let begins = one_of(&[0, below(whole + 1), whole]);
        self.on_disk(host, begins, move |world| {
            if let Some(event) = job(&mut world.life(host).process) {
                world.report(host, event, whole - begins);
            }
        });
    }

    fn is_job_late(&self, host: Host) -> bool {
        self.is_faulty && below(100) < self.machines[host].drive.plan.late_jobs_in_100
    }

    fn on_disk(&mut self, host: Host, delay: Moment, work: impl FnOnce(&mut Self) + 'static) {
        self.life(host).spawn(async move {
            sleep(delay).await;
            disk_answering::<S>(host).await;
            with(|world: &mut Self| {
                world.machines[host].drive.limit(&world.machines[host].disk);
                work(world);
            });
        });
    }

    fn report(&mut self, host: Host, event: Event<'static>, delay: Moment) {
        self.node_note(host, || format!("{:.150}", format!("{event:?}")));
        S::notice(self, host, Notice::Worked(&event));
        match delay {
            0 => self.tell(host, event),
            _ => self.later(host, delay, |world, host| world.tell(host, event)),
        }
    }
}
