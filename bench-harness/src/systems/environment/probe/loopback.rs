//! Measures what a round trip costs within this machine: a small message to another thread over TCP, and
//! back.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use super::Times;
use crate::model::report::LoopbackProbe;

/// How many round trips are measured.
const ROUND_TRIPS: usize = 2_000;

/// How many round trips are made before the measured ones, to warm up both threads and the connection.
const WARM_UP: usize = 100;

/// Time limit for all round trips together. On a slow machine, fewer round trips are measured.
const TIME_MAX: Duration = Duration::from_secs(1);

/// Longest wait for one message.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Bytes of a message: about as many as a small write request has.
const MESSAGE_BYTES: usize = 130;

impl LoopbackProbe {
    /// Measures for up to a second. Fails if no connection can be made, or if a message does not arrive.
    pub(crate) fn measure() -> io::Result<Self> {
        let (near, far) = connection()?;
        let times = thread::scope(|scope| {
            let echo = thread::Builder::new().name("echo".to_owned()).spawn_scoped(scope, || echo(far))?;
            let times = round_trips(near); // drops `near`, which ends `echo`
            echo.join().expect("reading and writing do not panic");
            times
        })?;
        Ok(Self {
            round_trips: times.count(),
            p10_us: times.us_at(10),
            p50_us: times.us_at(50),
            p99_us: times.us_at(99),
        })
    }
}

/// Both ends of a connection.
fn connection() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let near = TcpStream::connect_timeout(&listener.local_addr()?, WAIT_MAX)?;
    let far = loop {
        let (stream, from) = listener.accept()?;
        // The accepted connection may come from another program on this machine.
        if from == near.local_addr()? {
            break stream;
        }
    };
    for stream in [&near, &far] {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(WAIT_MAX))?;
        stream.set_write_timeout(Some(WAIT_MAX))?;
    }
    Ok((near, far))
}

/// Sends every message back until the connection closes or fails. The measuring thread notices a failure
/// itself.
fn echo(mut stream: TcpStream) {
    let mut message = [0; MESSAGE_BYTES];
    while stream.read_exact(&mut message).and_then(|()| stream.write_all(&message)).is_ok() {}
}

fn round_trips(mut stream: TcpStream) -> io::Result<Times> {
    let begin = Instant::now();
    let mut message = [0xA5; MESSAGE_BYTES];
    let mut times = Vec::with_capacity(ROUND_TRIPS);
    for count in 0..WARM_UP + ROUND_TRIPS {
        let start = Instant::now();
        stream.write_all(&message)?;
        stream.read_exact(&mut message)?;
        if count >= WARM_UP {
            times.push(start.elapsed());
        }
        if begin.elapsed() > TIME_MAX {
            break;
        }
    }
    Ok(Times::new(times))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_probe_measures_round_trips() {
        let probe = LoopbackProbe::measure().unwrap();
        assert!(probe.round_trips <= ROUND_TRIPS && probe.p50_us <= probe.p99_us, "{probe:?}");
    }

    #[test]
    fn an_end_that_closes_early_is_an_error_and_no_hang() {
        let (near, far) = connection().unwrap();
        drop(far);
        assert!(round_trips(near).is_err());
    }
}
