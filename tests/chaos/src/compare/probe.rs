//! A client with all endpoints that measures its waits.
//!
//! It sends one request at a time, and stays with an endpoint that works. After an error or a timeout
//! it retries at the next one. A *wait* lasts from the first attempt of a request to its success.

use std::ops::Range;
use std::time::{Duration, Instant};

use etcd_client::Client;
use tokio::time::{sleep, timeout};

use crate::observe::{Stop, stopped};

/// The pause before a retry, so that refused connections do not cause a busy loop.
const BACKOFF: Duration = Duration::from_millis(25);
/// A request is abandoned after this long, and its wait counts until then.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// What a client sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Probe {
    Write,
    Read,
    LargeWrite,
}

impl Probe {
    pub(super) const ALL: [Probe; 3] = [Probe::Write, Probe::Read, Probe::LargeWrite];

    pub(super) fn name(self) -> &'static str {
        match self {
            Probe::Write => "write",
            Probe::Read => "read",
            Probe::LargeWrite => "large write",
        }
    }

    /// The timeout of an attempt. A large write gets longer than the servers' own timeout.
    fn timeout(self) -> Duration {
        match self {
            Probe::Write | Probe::Read => Duration::from_millis(500),
            Probe::LargeWrite => Duration::from_secs(8),
        }
    }

    /// The pause between two requests.
    fn pause(self) -> Duration {
        match self {
            Probe::Write | Probe::Read => Duration::from_millis(100),
            Probe::LargeWrite => Duration::from_secs(2),
        }
    }

    async fn attempt(self, client: &mut Client, value: &[u8]) -> Result<(), String> {
        let call = async {
            match self {
                Probe::Read => client.get(Probe::Write.name(), None).await.map(drop),
                Probe::Write | Probe::LargeWrite => {
                    client.put(self.name(), value, None).await.map(drop)
                }
            }
        };
        match timeout(self.timeout(), call).await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err("timeout".to_owned()),
        }
    }

    /// Sends requests until `stop`, and finishes the last one. `clients` has the name and a client
    /// of each member, in the order in which they are tried.
    pub(super) async fn run(
        self,
        mut clients: Vec<(String, Client)>,
        value: Vec<u8>,
        mut stop: Stop,
    ) -> Record {
        let mut record = Record { probe: self, waits: Vec::new(), events: Vec::new() };
        while !*stop.borrow() {
            let began = Instant::now();
            let mut is_retry = false;
            while began.elapsed() < WAIT_MAX {
                let (name, client) = &mut clients[0];
                let Err(error) = self.attempt(client, &value).await else {
                    if is_retry || self == Probe::LargeWrite {
                        record.note(format!("succeeds at {name} after {:.1?}", began.elapsed()));
                    }
                    break;
                };
                record.note(format!("fails at {name}: {error}"));
                is_retry = true;
                clients.rotate_left(1);
                sleep(BACKOFF).await;
            }
            record.waits.push(began..Instant::now());
            let _ = timeout(self.pause(), stopped(&mut stop)).await;
        }
        record
    }
}

/// What a client has seen.
pub(super) struct Record {
    pub(super) probe: Probe,
    pub(super) waits: Vec<Range<Instant>>,
    /// Lines for the log of the run.
    pub(super) events: Vec<(Instant, String)>,
}

impl Record {
    fn note(&mut self, what: String) {
        self.events.push((Instant::now(), format!("{} {what}", self.probe.name())));
    }

    /// The longest wait within a period. Of a wait that crosses its border, only the part inside counts.
    pub(super) fn longest_wait(&self, period: Range<Instant>) -> Duration {
        let parts = self.waits.iter().map(|wait| {
            wait.end.min(period.end).saturating_duration_since(wait.start.max(period.start))
        });
        parts.max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_is_divided_between_the_periods_that_it_overlaps() {
        let began = Instant::now();
        let at = |secs| began + Duration::from_secs(secs);
        let waits = vec![at(0)..at(9), at(11)..at(13), at(17)..at(24)];
        let record = Record { probe: Probe::Write, waits, events: Vec::new() };
        assert_eq!(record.longest_wait(at(10)..at(20)).as_secs(), 3);
        assert_eq!(record.longest_wait(at(20)..at(30)).as_secs(), 4);
        assert_eq!(record.longest_wait(at(25)..at(30)).as_secs(), 0);
    }
}
