//! Measures a cluster with TLS. This needs the feature `tls`.

use crate::support::{harness, saved, text};

#[test]
#[ignore = "slow: measures real nodes"]
fn a_cluster_with_tls_is_measured_like_one_without() {
    let directory = tempfile::tempdir().unwrap();
    let arguments = "--tls off,on --leader 1 --duration 1s --warmup 0s --clients 4 --durability os --reads 50% \
                     --read-from followers --keys 100 --timeout 60s";
    let output = harness(directory.path(), arguments).output().unwrap();
    assert!(output.status.success(), "{}", text(&output.stderr));
    let runs = saved(directory.path()).runs;
    assert_eq!(runs.iter().map(|run| run.case.tls).collect::<Vec<_>>(), [false, true]);
    for run in &runs {
        let verified = run.verified.as_ref().expect("the run was not interrupted");
        assert!(verified.is_clean() && run.writes.acknowledged > 0, "{run:?}");
        assert!(run.reads.as_ref().is_some_and(|reads| reads.acknowledged > 0), "{run:?}");
    }
}
