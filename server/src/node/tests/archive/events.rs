//! Draws what happens between two passes. Events of different kinds may come in the same round.

use super::clock::StepKind;
use super::schedule::Schedule;
use super::*;
use crate::tools::offline::archive::PASS_INTERVAL;
use crate::tools::offline::{Changes, NewCluster, scheduled_backups};

const HOUR_MILLISECONDS: i64 = 3_600_000;

/// The kinds of events that only some seeds have.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Restores,
    Moves,
    ClockSteps,
    FullDisk,
    Copies,
}

impl Kind {
    /// Each kind has one bit of the seed. So 32 seeds in a row have all combinations.
    pub(super) fn of_seed(seed: u64) -> Vec<Self> {
        let kinds = [Self::Restores, Self::Moves, Self::ClockSteps, Self::FullDisk, Self::Copies];
        (0..).zip(kinds).filter(|(bit, _)| seed & (1 << bit) != 0).map(|(_, kind)| kind).collect()
    }
}

/// What becomes of the backup process before its next pass.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Process {
    GoesOn,
    Restarts,
}

/// A jump of the clock that has not returned yet.
#[derive(Clone, Copy)]
pub(super) struct Jump {
    milliseconds: i64,
    /// What the jump and its return do to the process.
    process: Process,
}

impl Schedule {
    /// Runs the cluster until the next pass is due.
    pub(super) fn draw_events(&mut self) -> Process {
        if self.one_in(4) {
            self.ask_for_a_time();
        }
        let due_at = self.uptime() + PASS_INTERVAL + Duration::from_millis(self.random.u64(..200));
        self.write_some();
        let processes = [self.draw_fault(), self.draw_restore(), self.draw_clock_step()];
        if self.draws(Kind::Moves, 3) {
            self.scenario.borrow_mut().advance_move();
        }
        if self.draws(Kind::FullDisk, 5) {
            self.resize_disk();
        }
        self.write_some();
        let rest = due_at.saturating_sub(self.uptime());
        self.scenario.borrow_mut().wait(rest);
        processes.into_iter().max().unwrap()
    }

    fn one_in(&mut self, count: u8) -> bool {
        self.random.u8(..count) == 0
    }

    fn draws(&mut self, kind: Kind, one_in: u8) -> bool {
        self.kinds.contains(&kind) && self.one_in(one_in)
    }

    fn draw_process(&mut self) -> Process {
        if self.random.bool() { Process::Restarts } else { Process::GoesOn }
    }

    /// A burst may let the node drop entries that no pass has seen.
    fn write_some(&mut self) {
        let (count, milliseconds_max) = if self.one_in(30) { (70, 40) } else { (self.random.u8(..3), 900) };
        (0..count).for_each(|_| self.scenario.borrow_mut().write(milliseconds_max));
    }

    fn draw_fault(&mut self) -> Process {
        match self.random.u8(..24) {
            0..8 => self.cut_off_or_reconnect(),
            8..11 => return Process::Restarts,
            11 => {
                self.pause();
                return self.draw_process();
            }
            _ => {}
        }
        Process::GoesOn
    }

    fn cut_off_or_reconnect(&mut self) {
        let scenario = &mut *self.scenario.borrow_mut();
        let id = if self.random.bool() { 1 } else { scenario.leader };
        match scenario.absent {
            Some(absent) => scenario.reconnect(absent),
            None if scenario.world.ids().count() > 1 => scenario.cut_off(id),
            None => {}
        }
        self.is_late |= scenario.absent == Some(1);
    }

    /// Lets the cluster go on without a pass.
    fn pause(&mut self) {
        for _ in 0..3 {
            self.scenario.borrow_mut().wait(Duration::from_secs(self.random.u64(5..70)));
            self.write_some();
        }
        self.is_late = true;
        self.see("pause");
    }

    fn resize_disk(&mut self) {
        match self.disk.is_small() && self.random.bool() {
            true => self.disk.enlarge(),
            false => self.disk.leave_free(self.random.u64(..20_000)),
        }
    }

    fn draw_clock_step(&mut self) -> Process {
        if let Some(Jump { milliseconds, process }) = self.jump {
            if self.one_in(3) {
                return Process::GoesOn;
            }
            self.jump = None;
            self.step_clock(StepKind::Jump, -milliseconds);
            self.see(if process == Process::Restarts { "jump with a restart" } else { "jump of the clock" });
            return process;
        }
        if !self.draws(Kind::ClockSteps, 4) {
            return Process::GoesOn;
        }
        let process = self.draw_process();
        let sign = if self.random.bool() { 1 } else { -1 };
        let (kind, milliseconds) = match self.random.u8(..10) {
            0..4 => (StepKind::Correction, sign * self.random.i64(1..1900)),
            4 => (StepKind::Lasting, sign * self.random.i64(2000..5000)),
            5 => (StepKind::Lasting, self.random.i64(10_000..50_000)),
            6 | 7 => (StepKind::Lasting, -self.random.i64(10_000..50_000)),
            _ => (StepKind::Jump, sign * HOUR_MILLISECONDS * self.random.choice([1, 30 * 24]).unwrap()),
        };
        self.step_clock(kind, milliseconds);
        match kind {
            StepKind::Correction => self.see("correction of the clock"),
            StepKind::Lasting => self.see("step of the clock"),
            StepKind::Jump => self.jump = Some(Jump { milliseconds, process }),
        }
        process
    }

    fn step_clock(&mut self, kind: StepKind, milliseconds: i64) {
        self.scenario.borrow_mut().clock.step(kind, milliseconds);
        self.trace(format_args!("the clock has stepped by {milliseconds} ms: {kind:?}"));
        if kind != StepKind::Correction {
            self.journal.break_chain();
            (self.has_stepped, self.is_late) = (true, true);
        }
    }

    /// The process restarts, as the new node has another simulated disk.
    fn draw_restore(&mut self) -> Process {
        if !self.draws(Kind::Restores, 10) {
            return Process::GoesOn;
        }
        if self.one_in(4) {
            self.scenario.borrow_mut().begin_empty();
            self.see("empty cluster");
        } else if self.restore() && self.one_in(3) {
            self.write_some();
            if self.restore() {
                self.see("two restores in a row");
            }
        }
        Process::Restarts
    }

    /// Restores an earlier time of any cluster. Returns false if it finds none.
    fn restore(&mut self) -> bool {
        if !(0..10).any(|_| self.ask_for_a_time()) {
            return false;
        }
        let reached = self.answers.last().unwrap();
        let disk = self.both_disks();
        let changes = Changes {
            before: Some(reached.last + 1),
            replaced: Some(DATA.into()),
            other_backups: scheduled_backups(&*disk, &self.disk.directory).unwrap(),
            ..Changes::default()
        };
        let cluster = NewCluster::read(&*disk, &reached.backup, changes).unwrap();
        let wanted = self.judge(|judge| judge.history_of(&reached.backup).state_after(reached.last).clone());
        self.scenario.borrow_mut().begin_restored(cluster, &wanted);
        self.see("restore");
        true
    }

    /// Judges the answer for a time, and keeps it if its state has an entry. Returns whether it does.
    fn ask_for_a_time(&mut self) -> bool {
        let mut random = self.random.fork();
        let answer = self.judge(|judge| judge.judge_time(judge.draw_time(&mut random)));
        let Some(reached) = answer.filter(|reached| reached.last > 0) else { return false };
        self.answers.push(reached);
        true
    }
}
