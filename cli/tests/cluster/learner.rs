//! A command skips a learner among its endpoints, and examines it with a token from a voter.

use super::command::run;
use super::server::Server;

#[tokio::test(flavor = "multi_thread")]
async fn a_call_or_login_that_a_learner_refuses_goes_to_the_next_endpoint() {
    let (first, second) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let [voter_url, learner_url] = [&first, &second].map(|it| format!("unix://{}/peer.sock", it.path().display()));
    let voter = Server::start(first.path()).await;
    let (code, _, error) = run(&voter.endpoint, &["member", "add", "second", "--learner", "--peer-urls", &learner_url]);
    assert_eq!(code, Some(0), "{error}");
    let flags = [
        "--name=second".to_owned(),
        "--initial-cluster-state=existing".to_owned(),
        format!("--initial-cluster=default={voter_url},second={learner_url}"),
    ];
    let learner = Server::start_with(second.path(), "unix", &flags).await;

    let both = format!("{},{}", learner.endpoint, voter.endpoint);
    for words in [&["put", "key", "value"][..], &["--user=root:unused", "put", "key", "value"]] {
        let (code, _, error) = run(&both, words);
        assert_eq!(code, Some(0), "{words:?}: {error}");
        let (_, _, error) = run(&learner.endpoint, words);
        assert!(error.contains("rpc not supported for learner"), "{words:?}: {error}");
    }

    let backups = second.path().join("backups");
    let (code, _, error) = run(&learner.endpoint, &["snapshot", "save", backups.to_str().unwrap(), "--once"]);
    assert_eq!(code, Some(0), "a learner can prove that its backup is current: {error}");

    for words in [&["user", "add", "root:secret"][..], &["user", "grant-role", "root", "root"], &["auth", "enable"]] {
        let (code, _, error) = run(&voter.endpoint, words);
        assert_eq!(code, Some(0), "{words:?}: {error}");
    }
    for endpoints in [&voter.endpoint, &both] {
        let (_, output, error) = run(endpoints, &["--user=root:secret", "status"]);
        assert!(output.contains(" is healthy: 2 of 2 members respond."), "{output}{error}");
        let (_, output, error) = run(endpoints, &["--user=root:secret", "config", "show", "-w", "json"]);
        assert!(output.starts_with(r#"{"members":["default","second"],"missing":[]"#), "{output}{error}");
        let (_, output, error) = run(endpoints, &["--user=root:secret", "top", "--count=1", "--interval=100ms"]);
        assert!(output.starts_with("Per second on 2 members: "), "{output}{error}");
    }
}
