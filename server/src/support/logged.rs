//! Lets tests read the log.

/// The lines that this thread logs during `work`.
pub(crate) fn logged(work: impl FnOnce()) -> String {
    let file = tempfile::NamedTempFile::new().unwrap();
    // With only one subscriber, `tracing` switches a line off for all threads if another test reaches it first.
    let _second = tracing::Dispatch::new(tracing::subscriber::NoSubscriber::default());
    tracing::subscriber::with_default(
        tracing_subscriber::fmt().with_writer(file.reopen().unwrap()).finish(),
        work,
    );
    std::fs::read_to_string(file).unwrap()
}
