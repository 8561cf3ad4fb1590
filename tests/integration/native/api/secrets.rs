//! No printed value contains a token or a password.

use std::fmt::{Debug, Display};
use std::time::{Duration, Instant, SystemTime};

use redlatch::LeaseParts;
use redlatch_core::Token;
use redlatch_core::wire::all_scripts;
use redlatch_tests::{Cluster, new_client};

use crate::support::{PASSWORD, builder, client, hex, holder, no_quorum, options};

const WRONG: &str = "wrong-horse-battery-staple";

/// Everything that was printed.
#[derive(Default)]
struct Output(String);

impl Output {
    fn debug(&mut self, value: &impl Debug) {
        self.0 += &format!("{value:?}\n{value:#?}\n");
    }

    fn error(&mut self, value: &(impl Debug + Display)) {
        self.debug(value);
        self.0 += &format!("{value}\n");
    }

    /// Asserts that no secret was printed. R3: a token is a capability, and its random half is as
    /// sensitive as the whole token.
    #[track_caller]
    fn assert_hides(&self, secrets: &[&str]) {
        for secret in secrets {
            assert!(!self.0.contains(secret), "{secret} is in:\n{}", self.0);
        }
    }

    /// Checks that nothing looks like a token, which also finds tokens unknown to the test.
    #[track_caller]
    fn assert_has_no_token(&self) {
        let text = all_scripts().fold(self.0.clone(), |text, script| text.replace(script.sha1, ""));
        let mut digits = 0;
        for c in text.chars() {
            digits = if c.is_ascii_hexdigit() { digits + 1 } else { 0 };
            assert!(digits < 32, "a token is in:\n{text}");
        }
    }
}

fn bytes_of(token: Token) -> String {
    format!("{:?}", token.nonce()).trim_matches(['[', ']']).to_owned()
}

#[tokio::test]
async fn nothing_that_is_printed_shows_a_token_or_a_password() {
    let cluster = Cluster::start_with(3, |_, builder| builder.password(PASSWORD));
    let redlatch = client(&cluster);
    let mut output = Output::default();
    output.debug(&redlatch);
    output.debug(&redlatch::blocking::Redlatch::from(redlatch.clone()));
    output.debug(&options());

    let guard = cluster.granted(redlatch.acquire("job", options())).await;
    let token = holder(&cluster, "job").expect("a majority");
    output.debug(&guard);
    output.debug(&guard.view());
    output.debug(guard.resources());
    output.debug(&redlatch.inspect("job").await.expect("a name"));
    output.error(&redlatch.try_acquire("job", options()).await.expect_err("it is taken"));
    let past = Instant::now();
    output.error(&redlatch.acquire_by(past, "job", options()).await.expect_err("it is late"));
    output.error(&redlatch.try_acquire("", options()).await.expect_err("no name"));
    let impatient = options().wait(Duration::ZERO);
    let used = redlatch.using("job", impatient, async |_| ()).await;
    output.error(&used.expect_err("it is taken"));

    let parts = guard.into_parts().expect("a lease");
    assert_eq!(hex(parts.token), token);
    output.debug(&parts);
    output.debug(&parts.token);
    let ended = LeaseParts { valid_until: SystemTime::now(), ..parts.clone() };
    output.error(&redlatch.adopt(&ended, &options()).expect_err("it has ended"));
    // The release waits this long for the nodes that are down.
    let guard = redlatch
        .adopt(&parts, &options().node_timeout(Duration::from_millis(200)))
        .expect("a lease");
    output.debug(&guard);
    output.debug(&redlatch::blocking::Redlatch::from(redlatch.clone()));
    for node in cluster.iter().take(2) {
        node.kill();
    }
    output.error(&guard.extend().await.expect_err("two nodes are down"));
    output.error(&guard.release().await.expect_err("two nodes are down"));
    output.error(&redlatch.try_acquire("other", options()).await.expect_err("two nodes are down"));
    output.debug(&redlatch.inspect("job").await.expect("a name"));

    output.assert_hides(&[PASSWORD, &token, &token[..32], &bytes_of(parts.token)]);
    output.assert_has_no_token();
}

/// Servers echo the arguments of an unknown command.
#[tokio::test]
async fn what_a_server_repeats_is_not_passed_on() {
    let hide = ["--rename-command", "EVALSHA", "", "--rename-command", "EVAL", ""];
    let cluster = Cluster::start_with(3, |_, builder| builder.args(&hide));
    let mut output = Output::default();
    let scripts = client(&cluster).try_acquire("job", options()).await.expect_err("no scripts");
    assert!(scripts.to_string().contains("unknown command"), "{scripts}");
    output.error(&scripts);

    let plain = builder(&cluster).plain().build().expect("a client");
    output.error(&plain.acquire("job", options()).await.expect_err("it could not be released"));
    output.assert_has_no_token();
}

#[tokio::test]
async fn a_password_that_is_wrong_or_missing_is_named_as_such_and_not_shown() {
    let cluster = Cluster::start_with(3, |_, builder| builder.password(PASSWORD));
    for (login, expected) in [
        (format!(":{WRONG}@"), "WRONGPASS"),
        (format!("somebody:{WRONG}@"), "WRONGPASS"),
        (String::new(), "uthentication required"),
    ] {
        let urls = cluster.iter().map(|node| format!("redis://{login}{}", node.addr()));
        let redlatch = new_client(urls);
        let error = no_quorum(redlatch.try_acquire("job", options()).await);
        assert!(error.to_string().contains(expected), "{error}");
        let mut output = Output::default();
        output.error(&error);
        output.debug(&redlatch);
        output.debug(&redlatch.inspect("job").await.expect("a name"));
        output.assert_hides(&[PASSWORD, WRONG]);
    }
}

/// The canary for `assert_has_no_token`.
#[test]
#[should_panic(expected = "a token is in")]
fn a_token_that_is_shown_is_found() {
    let mut output = Output::default();
    output.debug(&hex(Token::new([0xab; 16], 1)));
    output.assert_has_no_token();
}
