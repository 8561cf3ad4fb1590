//! The settings that all subcommands share, and the lock client that is built from them.
//!
//! A flag overrides the environment, which overrides the configuration file.

mod address;
mod file;

use std::env;
use std::ffi::OsString;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use redlatch::{Builder, Diagnostic, Options, Problem, Redlatch};

use self::address::{NodeAddress, is_local, nodes_from_environment};
use self::file::{find_config_file, parse_file};
use crate::args::{AcquireFlags, CommonFlags, NodeFlags};
use crate::exit::Failure;
use crate::output::Log;

/// How long an acquire that has a majority waits for the remaining nodes.
///
/// A late reply can reveal another client with a different node list. A long-lived client would
/// learn of that from earlier acquires, but a CLI process takes only one lock.
const WAIT_FOR_ALL_NODES: Duration = Duration::from_millis(200);

/// The environment variable with the URLs of the nodes.
pub(crate) const NODES_VARIABLE: &str = "REDLATCH_NODES";
/// The environment variable in which a command finds its resources, one on each line.
pub(crate) const RESOURCE_VARIABLE: &str = "REDLATCH_RESOURCE";
/// The default ttl.
pub(crate) const DEFAULT_TTL: Duration = Duration::from_secs(30);

/// The settings from the flags, the environment and the file, merged. The help texts in `args.rs`
/// explain them. A setting that is not set is `None` or `false`.
#[derive(Default)]
pub(crate) struct Settings {
    nodes: Vec<NodeAddress>,
    ttl: Option<Duration>,
    pub(crate) wait: Option<Duration>,
    pub(crate) max_hold: Option<Duration>,
    pub(crate) grace: Option<Duration>,
    pub(crate) node_timeout: Option<Duration>,
    restart_guard: Option<Duration>,
    fence_retention: Option<Duration>,
    pub(crate) key_prefix: Option<String>,
    anonymous: bool,
    accept_other_nodes: bool,
    plain: bool,
    no_fence: bool,
    /// Whether to take a shared lock. Only `--shared` sets this; the file has no such key.
    pub(crate) is_shared: bool,
    /// Where to warn of a node that may evict keys or does not vote, or `None` for no such warning.
    pub(crate) node_log: Option<Log>,
    /// The configuration file that was read, or `None` if there is none.
    pub(crate) path: Option<PathBuf>,
}

impl Settings {
    /// Reads the configuration file, and applies the environment and the common flags on top.
    pub(crate) fn load(common: &CommonFlags) -> Result<Self, Failure> {
        let settings = Self::read(common)?;
        if let Some(conflict) = settings.prefix_conflict(&common.nodes) {
            Log::new(&common.verbosity).warn(conflict);
        }
        Ok(settings)
    }

    /// Like [`load`](Self::load), for the subcommands that acquire a lock. Fails if the key prefix
    /// is in doubt, because a lock with the wrong prefix excludes nobody.
    pub(crate) fn load_to_acquire(common: &CommonFlags) -> Result<Self, Failure> {
        let settings = Self::read(common)?;
        match settings.prefix_conflict(&common.nodes) {
            Some(conflict) => Err(Failure::usage(conflict)),
            None => Ok(settings),
        }
    }

    fn read(common: &CommonFlags) -> Result<Self, Failure> {
        let flags = &common.nodes;
        let log = Log::new(&common.verbosity);

        let file = match find_config_file(flags.config.as_deref(), log) {
            Some(path) => Self { path: Some(path.clone()), ..parse_file(&path)? },
            None => Self::default(),
        };
        let settings = Self::merge(flags, file)?;
        log.info(settings.origin());

        // Cron mails any output, and would repeat these warnings for each run.
        let is_watched = log == Log::Verbose || io::stderr().is_terminal();
        Ok(Self { node_log: is_watched.then_some(log), ..settings })
    }

    /// Returns a message if `REDLATCH_KEY_PREFIX` contradicts the key prefix, and no flag decides.
    ///
    /// Users may expect that variable to work. We cannot start to honor it: deployments that
    /// already set it would switch to different keys when they upgrade.
    fn prefix_conflict(&self, flags: &NodeFlags) -> Option<String> {
        let prefix = self.key_prefix.as_deref().unwrap_or_default();
        let variable = non_empty_env("REDLATCH_KEY_PREFIX")?;

        (flags.key_prefix.is_none() && variable != prefix).then(|| {
            format!(
                "REDLATCH_KEY_PREFIX is {variable:?}, but has no effect: Redlatch 0.1.10 used the \
                 key prefix {prefix:?} here. If it has held locks, keep that prefix, because \
                 another would move them: unset the variable, or pass --key-prefix={prefix:?}. In \
                 a new set-up, pass --key-prefix={variable:?}"
            )
        })
    }

    /// Describes the configuration file and the key prefix in use, for messages. The prefix is
    /// worth showing because clients with different prefixes do not exclude each other.
    pub(crate) fn origin(&self) -> String {
        let file = match &self.path {
            Some(path) => format!("settings from {}", path.display()),
            None => "no file of settings".to_owned(),
        };
        match &self.key_prefix {
            Some(prefix) => format!("{file}; key prefix {prefix:?}"),
            None => format!("{file}; no key prefix"),
        }
    }

    /// Applies the flags and the environment on top of the settings from the file.
    fn merge(flags: &NodeFlags, file: Self) -> Result<Self, Failure> {
        let mut nodes: Vec<_> = flags.nodes.iter().map(|url| NodeAddress::unnamed(url)).collect();
        if nodes.is_empty() {
            nodes = nodes_from_environment()?;
        }
        if nodes.is_empty() {
            nodes = file.nodes;
        }
        if nodes.is_empty() {
            return Err(no_nodes_failure());
        }

        Ok(Self {
            nodes,
            node_timeout: flags.node_timeout.or(file.node_timeout),
            restart_guard: flags.restart_guard.or(file.restart_guard),
            fence_retention: flags.fence_retention.or(file.fence_retention),
            key_prefix: flags.key_prefix.clone().or(file.key_prefix),
            anonymous: flags.anonymous || file.anonymous,
            accept_other_nodes: flags.accept_other_nodes || file.accept_other_nodes,
            plain: flags.plain || file.plain,
            ..file
        })
    }

    /// Adds the flags for acquiring a lock.
    pub(crate) fn with_acquire_flags(self, flags: &AcquireFlags) -> Self {
        Self {
            ttl: flags.ttl.or(self.ttl),
            wait: flags.wait.or(self.wait),
            is_shared: flags.shared,
            no_fence: flags.no_fence || self.no_fence,
            ..self
        }
    }

    /// Overrides the ttl, unless `ttl` is `None`.
    pub(crate) fn with_ttl(self, ttl: Option<Duration>) -> Self {
        Self { ttl: ttl.or(self.ttl), ..self }
    }

    pub(crate) fn ttl(&self) -> Duration {
        self.ttl.unwrap_or(DEFAULT_TTL)
    }

    /// Returns the lock options.
    pub(crate) fn options(&self) -> Options {
        let mut options = Options::new(self.ttl());
        if let Some(wait) = self.wait {
            options = options.wait(wait);
        }
        if let Some(node_timeout) = self.node_timeout {
            options = options.node_timeout(node_timeout);
        }
        if self.is_shared {
            options = options.shared();
        }
        if self.no_fence { options.without_fence() } else { options }
    }

    /// Creates a client, for the subcommands that acquire no lock.
    ///
    /// If the node timeout exceeds the default connect timeout, this also waits for the
    /// connections, for at most the node timeout.
    pub(crate) async fn connect(&self) -> Result<Redlatch, Failure> {
        let redlatch = self.builder(None).build()?;
        if let Some(timeout) = self.long_node_timeout() {
            redlatch.connect_within(timeout).await;
        }
        Ok(redlatch)
    }

    /// Returns the node timeout if it exceeds the library's default connect timeout. Such a timeout
    /// means that the nodes are slow, so it applies to connecting too.
    fn long_node_timeout(&self) -> Option<Duration> {
        self.node_timeout.filter(|timeout| *timeout > Builder::CONNECT_TIMEOUT)
    }

    /// Creates a client for the subcommands that acquire a lock.
    ///
    /// It warns about unused parts of node addresses, about a lock that is held for long, and about
    /// other clients with a different node list or permit count.
    pub(crate) fn client_with_warnings(&self, log: Log) -> Result<Redlatch, Failure> {
        self.builder(Some(log)).build().map_err(Failure::from)
    }

    /// Translates the settings for the library's client builder. `settings_log` gets the warnings
    /// of [`Self::client_with_warnings`].
    fn builder(&self, settings_log: Option<Log>) -> Builder {
        let node_log = self.node_log;
        let mut builder = Redlatch::builder()
            .first_wait(WAIT_FOR_ALL_NODES)
            .on_diagnostic(move |it| warn_of(it, node_log, settings_log));
        for NodeAddress { name, url } in &self.nodes {
            builder = match name {
                Some(name) => builder.named_node(name.as_str(), url),
                None => builder.node(url),
            };
        }

        if let Some(timeout) = self.long_node_timeout() {
            // `ask_timeout` limits inspections and health checks.
            builder = builder.connect_timeout(timeout).ask_timeout(timeout);
        }
        // Also make the node timeout a default of the client: `Redlatch::release`, which releases a
        // lease, takes no options.
        if let Some(timeout) = self.node_timeout {
            builder = builder.defaults(|options| options.node_timeout(timeout));
        }

        if let Some(prefix) = &self.key_prefix {
            builder = builder.key_prefix(prefix.as_bytes());
        }
        if let Some(max_ttl) = self.restart_guard {
            builder = builder.restart_guard(max_ttl);
        }
        if let Some(retention) = self.fence_retention {
            builder = builder.fence_retention(retention);
        }
        if self.accept_other_nodes {
            builder = builder.accept_other_nodes();
        }
        if self.anonymous {
            builder = builder.anonymous();
        }
        if self.plain {
            builder = builder.plain();
        }
        builder
    }

    /// Returns the number of nodes.
    pub(crate) fn nodes_count(&self) -> usize {
        self.nodes.len()
    }

    /// Hashes the node addresses, ignoring their order, schemes, credentials and query parameters.
    pub(crate) fn hash_of_nodes(&self) -> u64 {
        let hash_node = |node: &NodeAddress| {
            let after_scheme = node.url.split_once("://").map_or(&*node.url, |(_, rest)| rest);
            let after_credentials = after_scheme.rsplit('@').next().unwrap_or_default();
            hash(after_credentials.split('?').next())
        };
        self.nodes.iter().map(hash_node).fold(0, u64::wrapping_add)
    }

    /// Hashes the query parameters of the node addresses that select a database.
    pub(crate) fn hash_of_databases(&self) -> u64 {
        let parameters = self.nodes.iter().flat_map(|node| node.url.split(['?', '&']));
        let databases =
            parameters.filter(|it| it.starts_with("db=") || it.starts_with("database="));
        databases.map(hash).fold(0, u64::wrapping_add)
    }

    /// Returns `true` if all node addresses are on this machine.
    pub(crate) fn is_local(&self) -> bool {
        self.nodes.iter().all(|node| is_local(&node.url))
    }
}

/// Writes a diagnostic to the log for its kind. Other problems are left to `doctor`.
fn warn_of(diagnostic: &Diagnostic, node_log: Option<Log>, settings_log: Option<Log>) {
    match (&diagnostic.problem, node_log, settings_log) {
        (Problem::Evicts { .. }, Some(log), _) => {
            log.warn(format_args!("{diagnostic}; {}", diagnostic.problem.hint()));
        }
        (
            Problem::UnusedAddressParts { .. }
            | Problem::OtherNodes { .. }
            | Problem::OtherPermits { .. }
            | Problem::LongHold { .. },
            _,
            Some(log),
        ) => log.warn(diagnostic),
        _ => {}
    }
}

/// Returns a hash that is the same in all processes of this program.
pub(crate) fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}

/// Creates the error that explains how to specify the nodes.
///
/// The error has a different hint if this process runs under another redlatch, which
/// `REDLATCH_RESOURCE` reveals. By default, the outer redlatch removes `REDLATCH_NODES` from its
/// command's environment.
fn no_nodes_failure() -> Failure {
    let is_under_redlatch = env::var_os(RESOURCE_VARIABLE).is_some();
    Failure::usage(if is_under_redlatch {
        "there are no nodes: pass each with -n URL, or let the `redlatch` that runs this \
         command pass REDLATCH_NODES on with --keep-nodes"
    } else {
        "there are no nodes: pass each with -n URL, or set REDLATCH_NODES, or `nodes` in \
         ~/.config/redlatch.toml"
    })
}

/// Returns an environment variable, if it is set and not empty.
fn non_empty_env(name: &str) -> Option<OsString> {
    env::var_os(name).filter(|value| !value.is_empty())
}
