//! A queue of jobs for any number of workers. Each job is done by one of them.
//!
//! ```sh
//! quorate-server local --replicas 3 --quorum 2 &
//! export SERVERS=127.0.0.1:7401,127.0.0.1:7402,127.0.0.1:7403
//! cargo run -p quorate-client --example queue -- $SERVERS work anna &
//! cargo run -p quorate-client --example queue -- $SERVERS work ben &
//! cargo run -p quorate-client --example queue -- $SERVERS add wash dry iron
//! ```
//!
//! - A job is a key that begins with `jobs/`. Workers learn of new jobs by a watch.
//! - The first worker that sets the job's key under `claims/` gets the job. It uses a compare-and-set that
//!   expects the key to be absent. Claims are kept, so that a worker that learns of the job later does not do
//!   it again.
//! - When a job is done, one batch removes it and stores the worker's position in the watch. So a worker that
//!   was killed continues where it was. It repeats only the job that it had claimed but not finished.
//!
//! This example does not handle the claims of workers that never return, and does not remove old claims.

use std::env;
use std::time::Duration;

use quorate_client::{Client, Error, Expected, Mutation, Refusal, SessionToken, prefix};

const JOBS: &str = "jobs/";

struct Worker<'a> {
    client: &'a Client,
    name: &'a str,
}

impl Worker<'_> {
    /// Works until an error occurs.
    async fn work(&self) -> Result<(), Error> {
        let mut place = self.begin().await?;
        loop {
            match self.follow(place).await {
                // The worker was away for so long that the changes it missed are no longer available. So it
                // reads all jobs.
                Err(Error::Refused(Refusal::HistoryLost { .. })) => place = self.look().await?,
                ended => return ended,
            }
        }
    }

    /// Returns the log position after which this worker watches for jobs. The worker continues where it
    /// stopped. If it has stored no position, it first does all existing jobs.
    async fn begin(&self) -> Result<SessionToken, Error> {
        let stored = self.client.get(self.place()).await?.value;
        match stored.and_then(|stored| String::from_utf8_lossy(&stored.value).parse().ok()) {
            Some(place) => {
                eprintln!("{} goes on after {place}", self.name);
                Ok(place)
            }
            None => self.look().await,
        }
    }

    /// Does all existing jobs, and returns the position after which to watch for more. A job that is added
    /// meanwhile may appear both in this scan and in the watch. It is still done only once, because a worker
    /// has to claim it first.
    async fn look(&self) -> Result<SessionToken, Error> {
        let place = self.client.get(self.place()).await?.token;
        eprintln!("{} begins, and looks at all jobs", self.name);
        let mut jobs = self.client.scan(prefix(JOBS.as_bytes()));
        while let Some(job) = jobs.next().await {
            self.take(&String::from_utf8_lossy(&job?.key), place).await?;
        }
        Ok(place)
    }

    async fn follow(&self, place: SessionToken) -> Result<(), Error> {
        let mut watch = self.client.watch(prefix(JOBS.as_bytes())).after(place);
        while let Some(change) = watch.next().await {
            let change = change?;
            if change.value.is_some() {
                let place = watch.token().unwrap_or(place);
                self.take(&String::from_utf8_lossy(&change.key), place).await?;
            }
        }
        Ok(())
    }

    /// Does a job if this worker can claim it.
    async fn take(&self, job: &str, place: SessionToken) -> Result<(), Error> {
        let job_name = job.strip_prefix(JOBS).unwrap_or(job);
        if self.claim(job_name).await? {
            println!("{} does {job_name}", self.name);
            let place_key = self.place();
            let place = place.to_string();
            let done = vec![
                Mutation::Delete { key: job.as_bytes() },
                Mutation::Set { key: place_key.as_bytes(), value: place.as_bytes() },
            ];
            self.client.batch(done).await?;
        }
        Ok(())
    }

    /// Claims the job for this worker. Returns whether this worker has to do the job.
    async fn claim(&self, job_name: &str) -> Result<bool, Error> {
        let key = format!("claims/{job_name}");
        if self.client.compare_and_set(&key, Expected::Absent, self.name).await?.applied() {
            return Ok(true);
        }
        let owner = self.client.get(&key).await?.value;
        let is_mine = owner.is_some_and(|owner| owner.value == self.name.as_bytes());
        // This worker may have claimed the job earlier, and then been killed before the job was done. A
        // finished job is deleted, so if the job still exists, the worker has to do it.
        Ok(is_mine && self.client.get(format!("{JOBS}{job_name}")).await?.value.is_some())
    }

    /// The key that stores the worker's position in the watch.
    fn place(&self) -> String {
        format!("places/{}", self.name)
    }
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let arguments: Vec<_> = env::args().skip(1).collect();
    let arguments: Vec<_> = arguments.iter().map(String::as_str).collect();
    // The deadline is long enough for several elections.
    let connect = |servers: &str| {
        Ok::<_, Error>(Client::connect(servers.split(','))?.with_deadline(Duration::from_secs(10)))
    };
    smol::block_on(async {
        match arguments.as_slice() {
            [servers, "add", jobs @ ..] => {
                let client = connect(servers)?;
                for job in jobs {
                    client.set(format!("{JOBS}{job}"), "").await?;
                }
                client.close().await;
                Ok(())
            }
            [servers, "work", name] => {
                let client = connect(servers)?;
                Ok(Worker { client: &client, name }.work().await?)
            }
            _ => Err("usage: queue HOST:PORT,… add JOB…, or queue HOST:PORT,… work NAME".into()),
        }
    })
}
