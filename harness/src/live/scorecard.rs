//! The result of each client in each scenario, as a table for people and for programs.
//!
//! A [`Scorecard`] has a [`Column`] for each lock client, and a column has a [`Cell`] for each
//! scenario. `redlatch-harness scorecard` runs each cell several times, and counts its findings by
//! headline. A finding is one of two things:
//!
//! - A *failure* is a finding that the command `live` reports as a violation or a warning.
//! - A *remark* is a finding for which `live` does not blame the client, such as two holders whose
//!   fencing tokens protected the resource.
//!
//! A finding of either kind is *confirmed* once two runs have had it. A cell's text names only
//! confirmed findings.

mod html;
mod markdown;

use serde::{Deserialize, Serialize};

pub(crate) use self::html::html;
pub use self::markdown::markdown;
use super::adapter::Ability;
use super::finding::Problem;
use super::scenario::{Breaks, Scenario};

/// How many runs must have a finding to confirm it. A single occurrence may be due to a busy
/// machine.
pub(crate) const MIN_SEEN: usize = 2;

/// The headline of the only finding that is harmless: a fencing token stopped a late write.
pub const WRITE_REJECTED: &str = "late write rejected";

/// The results of each client in each scenario.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Scorecard {
    /// A description of the nodes.
    pub nodes: String,
    /// A description of the runs: their sizes, and the ttl of their locks.
    pub shape: String,
    /// The version of the harness.
    pub harness: String,
    /// The commit from which the harness was built.
    pub commit: Option<String>,
    /// The minimum number of runs of each scenario.
    pub runs: usize,
    /// Whether the clients ran without their restart guards.
    #[serde(default, rename = "unguarded")]
    pub is_unguarded: bool,
    /// One column for each client.
    pub clients: Vec<Column>,
}

/// One client, and its results.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Column {
    /// The adapter's name.
    pub adapter: String,
    /// The library's name.
    #[serde(default)]
    pub library: String,
    /// The name that the client reports when it starts.
    pub title: String,
    /// The client's packages, each with its version.
    pub versions: Vec<String>,
    /// One line about the client.
    pub about: String,
    /// The abilities that the client claims, such as fencing tokens.
    pub caps: Vec<Ability>,
    /// How many lost locks the client had to report, and how many of these it reported in time.
    pub losses: (usize, usize),
    /// One cell for each scenario, in the order of the scenarios.
    pub cells: Vec<Cell>,
}

/// The result of a client in a scenario.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Cell {
    /// The scenario.
    pub scenario: String,
    /// How many runs were conclusive.
    pub runs: usize,
    /// The findings of those runs, the most severe first.
    #[serde(flatten, with = "separate_remarks")]
    pub found: Vec<Tally>,
    /// Why no run was conclusive, if none was.
    pub unknown: Option<String>,
    /// The command that repeats one run of this cell: the run in `timeline`, if there is one.
    pub replay: String,
    /// The path to the timeline of the run with the most kinds of finding.
    pub timeline: Option<String>,
}

/// One kind of finding in a cell.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    /// The headline, such as "two holders".
    pub problem: String,
    /// How many runs had this finding.
    pub seen: usize,
    /// A description of what happened in the first of those runs.
    pub story: String,
    /// The sort key within a cell. The most severe finding has the lowest rank.
    #[serde(skip)]
    rank: usize,
    /// Whether this is a remark rather than a failure.
    #[serde(skip)]
    is_remark: bool,
}

/// Selects the symbol and the colour of a cell.
#[derive(Clone, Copy)]
enum Status {
    Passed,
    Failed,
    /// The scenario was not run, or no run was conclusive.
    Untested,
}

impl Scorecard {
    /// Says whether the clients that have a restart guard have used it.
    const fn describe_guards(&self) -> &'static str {
        if self.is_unguarded { "restart guards off" } else { "restart guards on" }
    }
}

impl Column {
    /// Returns the library's name, or else the adapter's name.
    fn name(&self) -> &str {
        if self.library.is_empty() { &self.adapter } else { &self.library }
    }

    /// Finds a scenario's cell by name rather than by index. The scorecard may come from another
    /// version of the harness, with other scenarios.
    fn cell(&self, scenario: &Scenario) -> Option<&Cell> {
        self.cells.iter().find(|cell| cell.scenario == scenario.name)
    }
}

impl Cell {
    /// Counts a failure of one run.
    pub fn add(&mut self, headline: &str, story: &str) {
        self.record(Tally::new(headline, story));
    }

    /// Counts a remark, such as two holders whose fencing tokens protected the resource.
    pub fn add_remark(&mut self, headline: &str, story: &str) {
        self.record(Tally::new(headline, story).into_remark());
    }

    /// Returns whether a finding needs more runs to be confirmed.
    #[must_use]
    pub fn is_in_doubt(&self) -> bool {
        self.found.iter().any(|finding| !finding.is_confirmed())
    }

    /// Returns the confirmed failures.
    pub fn failures(&self) -> impl Iterator<Item = &Tally> {
        self.confirmed_findings().filter(|finding| !finding.is_remark)
    }

    /// Returns the cell's symbol and its confirmed headlines, such as `❌ two holders; hangs`.
    #[must_use]
    pub fn text(&self) -> String {
        let mut headlines: Vec<&str> =
            self.confirmed_findings().map(|finding| finding.problem.as_str()).collect();

        // If the cell has `TwoHolders`, omit `NoMajority` as redundant: two holders cannot both
        // have a majority, so the first finding implies the second.
        if headlines.contains(&Problem::TwoHolders.headline()) {
            headlines.retain(|headline| *headline != Problem::NoMajority.headline());
        }

        let symbol = match self.status() {
            Status::Passed => "✅",
            Status::Failed => "❌",
            Status::Untested => "–",
        };
        format!("{symbol} {}", headlines.join("; ")).trim_end().to_owned()
    }

    /// Returns whether the table marks this cell as passed.
    #[must_use]
    pub fn has_passed(&self) -> bool {
        matches!(self.status(), Status::Passed)
    }

    /// Returns how the table marks this cell.
    ///
    /// A harmful remark, such as two holders with fencing tokens, marks the cell as failed,
    /// although `live` accepts it. That way, two holders get the same symbol whether or not the
    /// client has fencing tokens.
    fn status(&self) -> Status {
        if self.confirmed_findings().any(Tally::is_harmful) {
            Status::Failed
        } else if self.unknown.is_some() {
            Status::Untested
        } else {
            Status::Passed
        }
    }

    fn confirmed_findings(&self) -> impl Iterator<Item = &Tally> {
        self.found.iter().filter(|finding| finding.is_confirmed())
    }

    /// Adds a finding, or increments the count of an earlier finding with the same headline.
    fn record(&mut self, finding: Tally) {
        match self.found.iter_mut().find(|earlier| earlier.problem == finding.problem) {
            Some(earlier) => earlier.seen += 1,
            None => self.found.push(finding),
        }
        self.found.sort_by_key(|finding| finding.rank);
    }
}

impl Tally {
    /// Creates a finding that one run has had. It is a failure unless `into_remark` follows.
    fn new(headline: &str, story: &str) -> Self {
        Self {
            problem: headline.to_owned(),
            seen: 1,
            story: story.to_owned(),
            rank: Problem::rank_of(headline),
            is_remark: false,
        }
    }

    fn into_remark(self) -> Self {
        Self { is_remark: true, ..self }
    }

    fn is_confirmed(&self) -> bool {
        self.seen >= MIN_SEEN
    }

    fn is_harmful(&self) -> bool {
        self.problem != WRITE_REJECTED
    }
}

/// Stores a cell's findings as two lists in JSON: failures in `found`, and remarks in `remarks`.
mod separate_remarks {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::Tally;

    #[derive(Serialize, Deserialize)]
    struct Lists {
        found: Vec<Tally>,
        #[serde(default)]
        remarks: Vec<Tally>,
    }

    pub(super) fn serialize<S: Serializer>(
        findings: &[Tally],
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        let (remarks, failures) = findings.iter().cloned().partition(|finding| finding.is_remark);
        Lists { found: failures, remarks }.serialize(serializer)
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(
        deserializer: D,
    ) -> Result<Vec<Tally>, D::Error> {
        let lists = Lists::deserialize(deserializer)?;
        let mut findings = lists.found;
        findings.extend(lists.remarks.into_iter().map(Tally::into_remark));
        Ok(findings)
    }
}

/// Parses the output of [`json`].
///
/// # Errors
/// If the text is not a scorecard.
pub fn from_json(text: &str) -> serde_json::Result<Scorecard> {
    serde_json::from_str(text)
}

/// Renders the scorecard as JSON.
#[must_use]
pub fn json(card: &Scorecard) -> String {
    serde_json::to_string_pretty(card).unwrap_or_default()
}

/// Returns the footnote marker for a scenario in which nodes lose data (¹) or keys vanish (²).
const fn footnote(scenario: &Scenario) -> &'static str {
    match scenario.breaks {
        Breaks::Nothing => "",
        Breaks::Memory => " ¹",
        Breaks::Keys => " ²",
    }
}
