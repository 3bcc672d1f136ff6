//! The defaults of `--scenario overload` and `--scenario slow-leader`. Links limit their cluster, so that it has the
//! same capacity on any machine.

use std::time::Duration;

use super::load::LoadOptions;
use crate::model::plan::{Arrivals, Case, LinkSettings, NodeLink, Scenario, ValueBytes};

/// The timeout of each call. It equals the default of the client library.
const TIMEOUT: Duration = Duration::from_secs(2);

const DURATION: Duration = Duration::from_secs(20);
const CLIENTS: u32 = 8;
const KEYS: u64 = 200;
const VALUE_BYTES: u64 = 4 << 10;

/// The share of the links that the load fills without the fault.
const LOAD_SHARE: f64 = 0.7;

/// The approximate bytes that a write with a short key takes on a link, besides its value.
const WRITE_OVERHEAD_BYTES: u64 = 80;

impl LoadOptions {
    /// Sets the scenario's link limits and load, except for options that the user has given.
    pub(super) fn fit_to_overload(&self, case: &mut Case) -> Result<(), String> {
        if !case.has_bandwidth() {
            let unnamed =
                (2..=case.replicas).filter(|node| case.links.iter().all(|node_link| node_link.node != *node));
            let unnamed: Vec<_> = unnamed.map(|node| NodeLink::new(node, LinkSettings::default())).collect();
            case.links.splice(..0, unnamed);
            case.links
                .iter_mut()
                .for_each(|node_link| node_link.link.bytes_per_second = Some(Scenario::BYTES_PER_SECOND));
        } else if self.rate.is_none() {
            return Err("with limits of your own, this scenario needs a --rate: choose about 70 % of what the cluster \
                        reaches without the scenario".to_owned());
        }
        let load = &mut case.load;
        self.unless_given("--timeout", &mut load.deadline, TIMEOUT);
        self.unless_given("--duration", &mut load.duration, DURATION);
        self.unless_given("--clients", &mut load.clients, CLIENTS);
        self.unless_given("--keys", &mut load.keys, KEYS);
        self.unless_given("--value-size", &mut load.value_bytes, ValueBytes::fixed(VALUE_BYTES));
        let parts = [
            load.value_bytes.min.midpoint(load.value_bytes.max),
            load.key_bytes.unwrap_or(0),
            WRITE_OVERHEAD_BYTES,
        ];
        let fit = Scenario::BYTES_PER_SECOND as f64 / parts.iter().map(|bytes| *bytes as f64).sum::<f64>();
        let per_second =
            if fit > 10.0 { (LOAD_SHARE * fit).round() } else { (LOAD_SHARE * fit * 100.0).ceil() / 100.0 };
        self.unless_given(
            "--rate",
            &mut load.arrivals,
            Arrivals::Open { per_second, spacing: self.arrivals },
        );
        Ok(())
    }

    fn unless_given<T>(&self, option: &str, setting: &mut T, default: T) {
        if !self.has(option) {
            *setting = default;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::plan_of;
    use super::*;

    fn case(line: &str) -> Case {
        plan_of(line).unwrap().cases.remove(0)
    }

    #[test]
    fn both_scenarios_have_the_timeout_of_the_library() {
        let (client, _driver) = quorate_client::Client::builder().servers(["127.0.0.1:1"]).build().unwrap();
        for (name, faults) in [
            ("overload", ["5s surge 5x", "10s surge 1x"]),
            ("slow-leader", ["5s link leader 200kB/s", "10s heal"]),
        ] {
            let case = case(&format!("--scenario {name}"));
            assert_eq!(case.load.deadline, client.deadline());
            assert_eq!(case.faults, faults.map(|fault| fault.parse().unwrap()));
            assert!(case.load.to_string().starts_with("168 calls/s"), "{}", case.load);
        }
    }

    #[test]
    fn what_the_user_has_chosen_stays() {
        let own = case("--scenario overload --volume cloud --rate 9 --timeout 5s --in-flight 1");
        assert_eq!((own.links.len(), own.load.deadline.as_secs(), own.load.in_flight), (0, 5, 1));
        assert_eq!(case("--scenario overload --link 2=5ms").links[1].link.to_string(), "5ms,1MB/s");
        assert!(plan_of("--scenario overload --volume cloud").unwrap_err().contains("needs a --rate"));
    }

    #[test]
    fn every_call_of_an_overload_can_wait_until_its_timeout() {
        for times in [2, 5, 10] {
            let load = case(&format!("--link 2=1MB/s --clients 8 --timeout 2s --rate {}", 240 * times)).load;
            assert!(load.unanswered_max() > 2 * 240 * times);
            assert!(load.added_by_surge(5.0).unwrap().unanswered_max() > 4 * 2 * 240 * times);
        }
    }
}
