//! Distinguishes a process that hangs from one that is only slow.
//!
//! The wall clock cannot: a busy host, a swapping host and a suspended laptop all delay a response. So time is counted in the
//! observer's own ticks, and each tick is judged by the state of the process in `/proc` (see `proc_pid_stat(5)`):
//!
//! | state during a tick | the process hangs after |
//! | --- | --- |
//! | stopped by a signal, or all threads sleep | 7 s in a row |
//! | it uses the CPU | 4 min in total |
//! | it waits for the CPU, a disk or swap; a debugger holds it; `/proc` does not say | never: a new process would not be faster |

use std::{fs, path::Path, pin::pin, time::Duration};

use tokio::time::{sleep, timeout};

use crate::ticks::TICK;

/// The time between a response and the next ping.
const PING_INTERVAL: Duration = Duration::from_secs(2);
const MAX_MOTIONLESS_TICKS: u32 = 14;
const MAX_SILENT_TICKS: u32 = 480;

/// The evidence that a process hangs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Hang {
    Stopped,
    Blocked,
    Silent,
}

/// Collects the evidence about one process, from the time that it owes a response.
pub struct HangDetector {
    pid: u32,
    /// Whether the process may sleep for a good reason, as when it starts and waits for other programs.
    may_sleep: bool,
    previous: Option<Sample>,
    motionless_ticks: u32,
    silent_ticks: u32,
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    state: ProcessState,
    cpu_ticks: u64,
    major_faults: u64,
}

/// The state of a process is the greatest among its threads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ProcessState {
    Sleeping,
    Runnable,
    /// By the kernel or a debugger.
    Held,
    Stopped,
}

/// Pings the process `pid` until it hangs. A ping returns false if it has failed, as while the process starts or stops.
pub async fn until_hung<F: Future<Output = bool>>(pid: u32, mut ping: impl FnMut() -> F) -> Hang {
    let mut detector = HangDetector { may_sleep: true, ..HangDetector::new(pid) };
    loop {
        let mut response = pin!(ping());
        let has_responded = loop {
            if let Ok(has_responded) = timeout(TICK, &mut response).await {
                break has_responded;
            }
            if let Some(hang) = detector.tick() {
                return hang;
            }
        };
        if has_responded {
            detector = HangDetector::new(pid);
            sleep(PING_INTERVAL).await;
            continue;
        }
        detector.may_sleep = true;
        sleep(TICK).await;
        if let Some(hang) = detector.tick() {
            return hang;
        }
    }
}

impl HangDetector {
    pub fn new(pid: u32) -> Self {
        Self { pid, may_sleep: false, previous: None, motionless_ticks: 0, silent_ticks: 0 }
    }

    /// Records that the caller has waited for another [`TICK`] without a response.
    pub fn tick(&mut self) -> Option<Hang> {
        self.record(Sample::read(self.pid))
    }

    /// Whether the process was stopped or blocked at the last tick.
    pub fn is_motionless(&self) -> bool {
        self.motionless_ticks > 0
    }

    fn record(&mut self, sample: Option<Sample>) -> Option<Hang> {
        let motionless_ticks = std::mem::take(&mut self.motionless_ticks);
        let previous = std::mem::replace(&mut self.previous, sample);
        let (now, previous) = (sample?, previous.or(sample)?);
        let hang = match now.state {
            ProcessState::Stopped => Some(Hang::Stopped),
            ProcessState::Held => return None,
            _ if now.major_faults != previous.major_faults => return None,
            ProcessState::Runnable if now.cpu_ticks == previous.cpu_ticks => return None,
            ProcessState::Runnable => None,
            ProcessState::Sleeping => (!self.may_sleep).then_some(Hang::Blocked),
        };
        self.silent_ticks += 1;
        if hang.is_some() {
            self.motionless_ticks = motionless_ticks + 1;
        }
        if self.motionless_ticks >= MAX_MOTIONLESS_TICKS {
            return hang;
        }
        (self.silent_ticks >= MAX_SILENT_TICKS).then_some(Hang::Silent)
    }
}

impl Sample {
    /// The calling thread does not count, so that it can watch its own process.
    fn read(pid: u32) -> Option<Self> {
        let own_thread = fs::read_link("/proc/thread-self").ok()?;
        // In the `/proc` of another PID namespace, the number means another process.
        if !own_thread.starts_with(std::process::id().to_string()) {
            return None;
        }
        let dir = Path::new("/proc").join(pid.to_string());
        let mut sample = Self::parse(&fs::read(dir.join("stat")).ok()?)?;
        for thread in fs::read_dir(dir.join("task")).ok()? {
            let path = thread.ok()?.path();
            if path.file_name() != own_thread.file_name() {
                // A thread that has just exited spoils the sample, which errs on the safe side.
                sample.state = sample.state.max(Self::parse(&fs::read(path.join("stat")).ok()?)?.state);
            }
        }
        Some(sample)
    }

    fn parse(stat: &[u8]) -> Option<Self> {
        // The name in parentheses may have any bytes.
        let after_name = str::from_utf8(stat.rsplit(|byte| *byte == b')').next()?).ok()?;
        let fields: Vec<&str> = after_name.split_ascii_whitespace().take(13).collect();
        let number = |index: usize| fields.get(index)?.parse::<u64>().ok();
        let state = match *fields.first()? {
            "S" => ProcessState::Sleeping,
            "R" => ProcessState::Runnable,
            "T" => ProcessState::Stopped,
            _ => ProcessState::Held,
        };
        Some(Self { state, cpu_ticks: number(11)? + number(12)?, major_faults: number(9)? })
    }
}

impl std::fmt::Display for Hang {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(match self {
            Self::Stopped => "it was stopped by a signal",
            Self::Blocked => "it did not respond, and all its threads were blocked",
            Self::Silent => "it did not respond for minutes",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::{ProcessState::*, *};

    /// The first finding and its tick, for a process whose state, CPU time and page faults depend on the tick.
    fn finding(may_sleep: bool, at: impl Fn(u64) -> (ProcessState, u64, u64)) -> Option<(u64, Hang)> {
        let mut detector = HangDetector { may_sleep, ..HangDetector::new(0) };
        (1..10_000).find_map(|tick| {
            let (state, cpu_ticks, major_faults) = at(tick);
            Some((tick, detector.record(Some(Sample { state, cpu_ticks, major_faults }))?))
        })
    }

    #[test]
    fn only_a_motionless_process_hangs_soon() {
        assert_eq!(finding(true, |_| (Stopped, 0, 0)), Some((14, Hang::Stopped)));
        assert_eq!(finding(false, |_| (Sleeping, 0, 0)), Some((14, Hang::Blocked)));
        assert_eq!(finding(true, |_| (Sleeping, 0, 0)), Some((480, Hang::Silent)));
        assert_eq!(finding(false, |tick| (Runnable, tick, 0)), Some((481, Hang::Silent)));
        let runs_at_times = |tick: u64| (if tick.is_multiple_of(10) { Runnable } else { Sleeping }, tick, 0);
        assert_eq!(finding(false, runs_at_times), Some((480, Hang::Silent)));
    }

    #[test]
    fn a_process_that_waits_for_its_host_never_hangs() {
        assert_eq!(finding(false, |_| (Runnable, 0, 0)), None);
        assert_eq!(finding(false, |_| (Held, 0, 0)), None);
        assert_eq!(finding(false, |tick| (Sleeping, tick, tick)), None);
    }

    #[test]
    fn the_name_of_a_process_cannot_forge_its_state() {
        let sample = Sample::parse(b"7 (\xff) R 1) T 1 7 7 0 -1 4194304 96 0 5 0 30 4 0 0 20 0 1\n").unwrap();
        assert_eq!((sample.state, sample.cpu_ticks, sample.major_faults), (Stopped, 34, 5));
        assert!(Sample::read(std::process::id()).is_some());
    }
}
