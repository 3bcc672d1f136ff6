//! [`Writer`]: an application in one region, which sets, renews and deletes shared keys of its own.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use quorate_client::blocking::Wait;
use quorate_client::{Client, Error};

use super::wait_until;

/// The prefix of the keys that are compared. Sessions expire, and are not among them.
pub(super) const KEPT: &str = "s/kept/";

const PAUSE: Duration = Duration::from_millis(40);

pub(super) type Keys = BTreeMap<Vec<u8>, Vec<u8>>;

/// Its thread ends when this is dropped.
pub(super) struct Writer(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// None during a pause.
    client: Option<Client>,
    acknowledged: Keys,
    calls: u64,
    failure: Option<Error>,
}

impl Writer {
    /// It begins with a pause.
    pub(super) fn new(region: &'static str) -> Self {
        let state = Arc::new(Mutex::new(State::default()));
        let weak = Arc::downgrade(&state);
        thread::spawn(move || {
            while let Some(state) = weak.upgrade() {
                thread::sleep(PAUSE);
                let mut state = state.lock().unwrap();
                if let Err(error) = state.write(region) {
                    (state.client, state.failure) = (None, Some(error));
                }
            }
        });
        Self(state)
    }

    pub(super) fn resume(&self, client: &Client) {
        self.0.lock().unwrap().client = Some(client.clone());
    }

    /// Returns its keys, unless a call has failed.
    pub(super) fn pause(&self) -> Result<Keys> {
        let mut state = self.0.lock().unwrap();
        state.client = None;
        state.failure.clone().map_or(Ok(state.acknowledged.clone()), |error| Err(error.into()))
    }

    /// Waits for some further writes.
    pub(super) fn goes_on(&self) -> Result<()> {
        let calls = || {
            let state = self.0.lock().unwrap();
            state.failure.clone().map_or(Ok(state.calls), Err)
        };
        let before = calls()?;
        wait_until("the application writes", || Ok(calls()? > before + 10))
    }
}

impl State {
    fn write(&mut self, region: &str) -> Result<(), Error> {
        let Some(client) = &self.client else { return Ok(()) };
        // The two periods have no common factor, so each key meets each kind of write.
        let (key, value) = (format!("{KEPT}{region}/{}", self.calls % 23), self.calls.to_string());
        match self.calls % 5 {
            0 => _ = client.set(format!("s/session/{region}/{value}"), "").ttl(10 * PAUSE).wait()?,
            1 => _ = client.expire(&key, Duration::from_secs(86_400)).wait()?,
            2 => {
                client.delete(&key).wait()?;
                self.acknowledged.remove(key.as_bytes());
            }
            _ => {
                client.set(&key, &value).wait()?;
                self.acknowledged.insert(key.into(), value.into());
            }
        }
        self.calls += 1;
        Ok(())
    }
}
