//! A queue of jobs for any number of workers. If a worker dies, another one takes its job 5 s after it was due:
//!
//! ```sh
//! quorate-server local --replicas 3 --quorum 2 &
//! export QUORATE_SERVERS=127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403
//! cargo run -p quorate-client --example job_queue -- work &            # As often as you like.
//! cargo run -p quorate-client --example job_queue -- add 300 1000 20  # Each job takes that many ms.
//! ```

use std::{env, error, thread, time::Duration};

use quorate_client::table::{Event, Row};
use quorate_client::{Client, Condition, Error, ErrorKind, Table, blocking::Wait};

/// The key is a job's number and one of these. The value is the job, or the process that has claimed it.
/// The braces in the table's name keep both in one slot, as a sharded cluster demands of a batch.
type Queue = Table<(i64, u8), u32>;
const JOB: u8 = 0;
const CLAIM: u8 = 1;

async fn work(queue: &Queue) -> Result<(), Error> {
    let mut events = queue.watch().with_current();
    while let Some(event) = events.next().await {
        match event? {
            Event::Set(Row { key: (id, JOB), .. }) => take(queue, id).await?,
            // A claim has run out, or may have while this worker was away.
            Event::Expired { .. } | Event::Current => {
                let mut keys = queue.scan().keys();
                while let Some(key) = keys.next().await {
                    take(queue, key?.0).await?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Does a job, unless it is done or another worker has claimed it.
async fn take(queue: &Queue, id: i64) -> Result<(), Error> {
    let (job, claim) = ((id, JOB), (id, CLAIM));
    let Some(Row { value: ms, .. }) = queue.get(&job).await? else { return Ok(()) };
    let time = Duration::from_millis(ms.into());
    let claiming = queue.set(&claim, &std::process::id()).ttl(time + Duration::from_secs(5)).if_absent();
    let Ok(claimed) = claiming.only_if(queue.key(&job), Condition::Present).await? else { return Ok(()) };
    println!("began {id}");
    smol::Timer::after(time).await; // This is the work.
    let finishing = queue.client().batch_of([queue.delete(&job), queue.delete(&claim)]);
    let done = finishing.only_if(queue.key(&claim), Condition::Revision(claimed.revision())).await?;
    println!("{} {id}", if done.is_ok() { "finished" } else { "too late for" });
    Ok(())
}

fn main() -> Result<(), Box<dyn error::Error>> {
    let queue: Queue = Client::from_env()?.with_deadline(Duration::from_secs(10)).table("{queue}");
    match env::args().nth(1).as_deref() {
        Some("add") => env::args().skip(2).try_for_each(|job| {
            let id = queue.client().increment("last-job", 1).wait()?;
            Ok(queue.set(&(id, JOB), &job.parse()?).wait().map(drop)?)
        }),
        Some("work") => loop {
            match work(&queue).wait() {
                Err(error) if error.kind() != ErrorKind::Refused => eprintln!("still trying: {error}"),
                ended => return Ok(ended?),
            }
            thread::sleep(Duration::from_secs(1));
        },
        _ => Err("usage: job_queue add MILLISECONDS…, or job_queue work".into()),
    }
}
