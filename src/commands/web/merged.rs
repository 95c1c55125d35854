//! Merges the responses of several daemons into one. Events and output lines are sorted by time.
//!
//! To follow a stream, the console first subscribes and then fetches the past items, so that
//! nothing is missed. Duplicates are recognized by their sequence numbers.

use std::collections::HashMap;
use std::time::Duration;

use axum::response::IntoResponse;
use hyper::body::{Bytes, Incoming};
use hyper::{Method, Response};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use woodward_host::record::Line;
use woodward_host::record::analysis::availability::Availability;
use woodward_host::record::analysis::incidents::Incidents;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::steady::steady;
use woodward_model::util::report::Failure;
use woodward_model::util::sort::StableSort;
use woodward_model::util::task::{boxed, spawn};
use woodward_server::control::client::{self, Endpoint, encode};
use woodward_server::control::{comes_after, json_lines_response};

/// How often an idle stream checks that its user is still logged in.
const ACCESS_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The default number of output lines.
const DEFAULT_LINES: usize = 10;

/// A query that is sent to several daemons.
pub(crate) struct MergedQuery<'q> {
    /// The endpoint, relative to `/v1`.
    pub address: &'q str,
    /// The query parameters, without `follow`.
    pub params: &'q [(String, String)],
}

/// The items of one response, each with its timestamp.
type TimedItems = Vec<(u64, Value)>;

impl MergedQuery<'_> {
    fn uri(&self, more: &str) -> String {
        let pairs = self.params.iter().filter(|(name, _)| more.is_empty() || name != "n");
        let pairs: Vec<String> =
            pairs.map(|(name, value)| format!("{name}={}", encode(value))).collect();
        format!("/v1/{}?{}{more}", self.address, pairs.join("&"))
    }

    async fn fetch(&self, endpoint: &Endpoint, follow: bool) -> Result<TimedItems, Failure> {
        let received: Vec<Value> =
            client::ask(Method::GET, &endpoint.socket, &self.uri("")).await?;
        // Only events and lines have a timestamp. Other items keep their order.
        let at = |value: &Value| value["at"].as_u64().unwrap_or_default();
        let facts = match self.address {
            "events" => {
                serde_json::from_value::<Vec<FactLine>>(Value::Array(received.clone())).ok()
            }
            _ => None,
        };
        let Some(facts) = facts else {
            return Ok(received.into_iter().map(|value| (at(&value), value)).collect());
        };
        // Correct for changes of the clock. A daemon does that for clients that follow, so do the
        // same here. Other clients get the original timestamps and correct them themselves.
        let right = |(fact, value): (FactLine, Value)| {
            if follow && fact.at != at(&value) {
                (fact.at, serde_json::to_value(&fact).unwrap_or(value))
            } else {
                (fact.at, value)
            }
        };
        Ok(steady(facts).into_iter().zip(received).map(right).collect())
    }

    /// Sorts the items of all daemons by time, and keeps the requested number of the latest.
    fn merge(&self, received: impl Iterator<Item = TimedItems>) -> Vec<Value> {
        let mut all: TimedItems = received.flatten().collect();
        all.stable_sort_by_key(|(at, _)| *at);
        let asked =
            self.params.iter().find(|(name, _)| name == "n").and_then(|(_, n)| n.parse().ok());
        let most = asked.unwrap_or(if self.address == "logs" { DEFAULT_LINES } else { usize::MAX });
        let from = all.len().saturating_sub(most);
        all.into_iter().skip(from).map(|(_, value)| value).collect()
    }

    /// Returns the merged items of the given daemons.
    pub async fn fetch_all(&self, there: &[Endpoint]) -> Result<Vec<Value>, Failure> {
        let mut received = Vec::new();
        for endpoint in there {
            received.push(self.fetch(endpoint, false).await);
        }
        Ok(self.merge(successes_or_first_error(received)?.into_iter()))
    }

    /// Returns the availability figures of all daemons, for a period that spans all of theirs.
    pub async fn availability(&self, there: &[Endpoint]) -> Result<Availability, Failure> {
        let mut received = Vec::new();
        for endpoint in there {
            received.push(
                client::ask::<Availability>(Method::GET, &endpoint.socket, &self.uri("")).await,
            );
        }
        let around = |one: Availability, other: Availability| Availability {
            records_since: one.records_since.min(other.records_since),
            since: one.since.min(other.since),
            until: one.until.max(other.until),
            rows: one.rows.into_iter().chain(other.rows).collect(),
        };
        Ok(successes_or_first_error(received)?.into_iter().reduce(around).unwrap_or_default())
    }

    /// Returns the incidents of all daemons. The limit `n` applies to each daemon.
    pub async fn incidents(&self, there: &[Endpoint]) -> Result<Option<Incidents>, Failure> {
        let mut results = Vec::new();
        for endpoint in there {
            results
                .push(client::ask::<Incidents>(Method::GET, &endpoint.socket, &self.uri("")).await);
        }
        Ok(successes_or_first_error(results)?.into_iter().reduce(Incidents::merge))
    }

    /// Streams the result of [`Self::fetch_all`] and then new items, one per line. The stream ends
    /// when a daemon's stream does, or when the client disconnects or loses access.
    pub async fn follow(
        &self,
        there: &[Endpoint],
        is_let_in: impl Fn() -> bool + Send + 'static,
    ) -> Result<axum::response::Response, Failure> {
        let mut received = Vec::new();
        for endpoint in there {
            let answer =
                client::open(Method::GET, &endpoint.socket, &self.uri("&n=0&follow=true")).await;
            received.push(match answer {
                Ok(answer) => self.fetch(endpoint, true).await.map(|received| (answer, received)),
                Err(problem) => Err(problem),
            });
        }

        let (merged, mut coming) = mpsc::channel(256);
        let mut followers = JoinSet::new();
        let mut first = Vec::new();
        for (answer, received) in successes_or_first_error(received)? {
            followers.spawn(boxed(forward_new_lines(
                answer,
                AlreadySent::from_items(&received),
                merged.clone(),
            )));
            first.push(received);
        }

        let mut text: String =
            self.merge(first.into_iter()).iter().map(|value| format!("{value}\n")).collect();
        let (reader, response) = json_lines_response();
        spawn(async move {
            // Dropping the set when this task ends aborts the followers.
            let _followers = followers;
            while is_let_in() && reader.send(Bytes::from(std::mem::take(&mut text))).await.is_ok() {
                let line = loop {
                    tokio::select! {
                        line = coming.recv() => break line,
                        () = reader.closed() => return,
                        () = tokio::time::sleep(ACCESS_CHECK_INTERVAL) => {}
                    }
                    if !is_let_in() {
                        return;
                    }
                };
                // End the stream when a daemon exits, so that the client reconnects and gets the
                // next daemon too.
                let Some(Some(line)) = line else { return };
                text = line + "\n";
            }
        });
        Ok(response.into_response())
    }
}

/// Returns the successful results, or the first error if there are none.
pub(super) fn successes_or_first_error<T>(
    received: Vec<Result<T, Failure>>,
) -> Result<Vec<T>, Failure> {
    let mut all = Vec::new();
    let mut refused = None;
    for result in received {
        match result {
            Ok(received) => all.push(received),
            Err(problem) => refused = refused.or(Some(problem)),
        }
    }
    match refused {
        Some(problem) if all.is_empty() => Err(problem),
        _ => Ok(all),
    }
}

/// Forwards the lines from one daemon that have not been sent already, and then `None` when its
/// stream ends.
async fn forward_new_lines(
    answer: Response<Incoming>,
    seen: AlreadySent,
    merged: mpsc::Sender<Option<String>>,
) {
    let (sender, mut lines) = mpsc::channel(64);
    let read = async move { client::lines(answer, &sender).await };
    let pass = async {
        while let Some(Ok(line)) = lines.recv().await {
            if seen.is_new(&line) && merged.send(Some(line)).await.is_err() {
                return;
            }
        }
        // The client may have disconnected.
        let _ = merged.send(None).await;
    };
    tokio::join!(read, pass);
}

/// The last event and lines that a follower got in the initial response.
#[derive(Default)]
struct AlreadySent {
    fact: Option<u64>,
    /// The last line of each child and stream.
    lines: HashMap<(String, Option<String>), Line>,
}

impl AlreadySent {
    fn from_items(received: &TimedItems) -> AlreadySent {
        let mut seen = AlreadySent::default();
        for (_, value) in received {
            if let Ok(fact) = FactLine::deserialize(value) {
                seen.fact = Some(fact.seq);
            } else if let Ok(line) = Line::deserialize(value) {
                seen.lines.insert((line.path.clone(), line.stream.clone()), line);
            }
        }
        seen
    }

    /// Returns whether an item is new. Anything but an event or a line is a notice about dropped
    /// items, and always new.
    fn is_new(&self, text: &str) -> bool {
        if let Ok(fact) = serde_json::from_str::<FactLine>(text) {
            return self.fact.is_none_or(|last| fact.seq > last);
        }
        let Ok(line) = serde_json::from_str::<Line>(text) else { return true };
        let last = self.lines.get(&(line.path.clone(), line.stream.clone()));
        last.is_none_or(|last| comes_after(&line, last))
    }
}
