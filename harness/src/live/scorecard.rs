//! The result of each client in each scenario, as a table for people and for programs.

use std::fmt::Write as _;

use serde::{Deserialize, Serialize};

use super::adapter::Ability;
use super::judge::{Finding, Problem};
use super::scenario::{Breaks, SCENARIOS, Scenario};

/// A failure that happens only once may be an accident of a busy machine.
pub const MIN_SEEN: usize = 2;

/// The opposite of the failure "late write accepted".
#[doc(hidden)]
pub const WRITE_REJECTED: &str = "late write rejected";

/// The table.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Scorecard {
    /// A description of the nodes.
    pub nodes: String,
    /// How many of everything, and how long locks lived.
    pub shape: String,
    /// The version of the harness.
    pub harness: String,
    /// The commit that it was made of.
    pub commit: Option<String>,
    /// How often each scenario was run at least.
    pub runs: usize,
    /// One for each client.
    pub clients: Vec<Column>,
}

/// A client.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Column {
    /// The adapter's name.
    pub adapter: String,
    /// The library's name.
    #[serde(default)]
    pub library: String,
    /// The name that it reports.
    pub title: String,
    /// Its components, each with its version.
    pub versions: Vec<String>,
    /// One line about it.
    pub about: String,
    /// The abilities that it claims.
    pub caps: Vec<Ability>,
    /// How many losses it had to tell, and how many of them it told in time.
    pub losses: (usize, usize),
    /// One for each scenario, in their order.
    pub cells: Vec<Cell>,
}

/// The result of a client in a scenario.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Cell {
    /// The scenario.
    pub scenario: String,
    /// How many runs were conclusive.
    pub runs: usize,
    /// Each finding, in how many of them, and the story of one; the gravest first.
    #[serde(flatten, with = "by_verdict")]
    pub found: Vec<Found>,
    /// Why no run was conclusive, if none was.
    pub unknown: Option<String>,
    /// The command that does the same again.
    pub replay: String,
    /// Where the picture of the most telling run is.
    pub timeline: Option<String>,
}

/// Something that was found.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// The problem, in the words of a cell.
    pub problem: String,
    /// In how many runs.
    pub seen: usize,
    /// How it went in one of them.
    pub story: String,
    #[serde(skip)]
    rank: usize,
    /// The table shows it, but it does not count for the client's verdict.
    #[serde(skip)]
    is_remark: bool,
}

impl Column {
    /// Returns the library's name, or else that of the adapter.
    fn name(&self) -> &str {
        if self.library.is_empty() { &self.adapter } else { &self.library }
    }
}

impl Cell {
    /// A run found this.
    pub fn add(&mut self, problem: Problem, story: &str) {
        self.add_named(problem.words().0, story);
    }

    /// A run found something with this [headline](Finding::headline).
    #[doc(hidden)]
    pub fn add_named(&mut self, headline: &str, story: &str) {
        self.count(headline, story, false);
    }

    /// A run showed something that does not fail this client, such as two holders whose fences
    /// protected the resource. The table still shows it.
    #[doc(hidden)]
    pub fn add_remark(&mut self, headline: &str, story: &str) {
        self.count(headline, story, true);
    }

    /// Whether something was seen, but not often enough to be told.
    #[must_use]
    pub fn is_in_doubt(&self) -> bool {
        self.found.iter().any(|found| found.seen < MIN_SEEN)
    }

    /// Returns the findings that fail the client, and were seen often enough to be reported.
    pub fn told(&self) -> impl Iterator<Item = &Found> {
        self.shown().filter(|found| !found.is_remark)
    }

    /// As it stands in the table. An event has the same words and the same mark for each client,
    /// whatever that client claims.
    #[must_use]
    pub fn text(&self) -> String {
        let mut words: Vec<&str> = self.shown().map(|found| found.problem.as_str()).collect();
        // Two holders cannot both have a majority.
        if words.contains(&"two holders") {
            words.retain(|word| *word != "holder without a majority");
        }

        let mark = match (self.shows_failure(), &self.unknown) {
            (true, _) => "❌",
            (false, None) => "✅",
            (false, Some(_)) => "–",
        };
        format!("{mark} {}", words.join("; ")).trim_end().to_owned()
    }

    fn shown(&self) -> impl Iterator<Item = &Found> {
        self.found.iter().filter(|found| found.seen >= MIN_SEEN)
    }

    fn shows_failure(&self) -> bool {
        self.shown().any(|found| found.problem != WRITE_REJECTED)
    }

    fn count(&mut self, headline: &str, story: &str, is_remark: bool) {
        match self.found.iter_mut().find(|found| found.problem == headline) {
            Some(found) => found.seen += 1,
            None => {
                let rank = Finding::headlines().iter().position(|it| it.0 == headline);
                let rank = rank.unwrap_or(usize::MAX);
                let (problem, story) = (headline.to_owned(), story.to_owned());
                self.found.push(Found { problem, seen: 1, story, rank, is_remark });
            }
        }
        self.found.sort_by_key(|found| found.rank);
    }
}

/// In JSON, `found` has only what counts for the verdict, and `remarks` has the rest.
mod by_verdict {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::Found;

    #[derive(Serialize, Deserialize)]
    struct Lists {
        found: Vec<Found>,
        #[serde(default)]
        remarks: Vec<Found>,
    }

    pub(super) fn serialize<S: Serializer>(all: &[Found], to: S) -> Result<S::Ok, S::Error> {
        let (remarks, found) = all.iter().cloned().partition(|it| it.is_remark);
        Lists { found, remarks }.serialize(to)
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(from: D) -> Result<Vec<Found>, D::Error> {
        let Lists { found, remarks } = Lists::deserialize(from)?;
        let remarks = remarks.into_iter().map(|it| Found { is_remark: true, ..it });
        Ok(found.into_iter().chain(remarks).collect())
    }
}

const INTRODUCTION: &str = "\
How well do Redis lock clients cope with failures? `redlatch-harness scorecard` runs each client against real Redis servers while it
causes one kind of failure, and writes this page. ✅ means passed, and ❌ says what went wrong in at least two runs. One rule judges all clients, whatever they claim.
";

const NOTES: &str = "
¹ Nodes lose data. Only clients with a restart guard claim to stay exclusive.\\
² Keys disappear before their ttl has passed. No client can rule out a second holder. With fencing tokens, the resource rejects the former holder's late write, and `live` passes such a client. With one server, the eviction also removes the marker of the restart guard, which then keeps other clients out.\\
– The failure does not affect this client, or is not possible with these nodes.

A failure in one of these rows may not matter to you: many applications need less. \
Clients have their default timeouts. On a faster or busier machine, results may differ.
Where nodes hang, the ttl is 2 s, so that a client does not fail for being slow. All times grow for a client that counts in whole seconds, and if the machine stalls. When an extension fails, rslock deletes its keys before its caller learns of it.
If the votes are split, node-redlock waits for a hung node without a timeout. That fails `node-hung`, whose outage is longer than a call may take, but not `two-hung`, whose outage is shorter.
";

/// As Markdown.
#[must_use]
pub fn markdown(card: &Scorecard) -> String {
    markdown_with(card, None)
}

/// As Markdown, with a second table for clients of one server.
#[doc(hidden)]
#[must_use]
pub fn markdown_with(card: &Scorecard, one_server: Option<&Scorecard>) -> String {
    let mut out = format!("# Scorecard\n\n{INTRODUCTION}\n");
    results(card, &mut out);
    out.push_str(NOTES);
    problems(&mut out);
    out.push_str("\n## Clients\n");
    clients(card, &mut out);

    if let Some(card) = one_server {
        out.push_str("\n## One server\n\n");
        results(card, &mut out);
        clients(card, &mut out);
    }

    out.push_str(
        "\n## Run it yourself\n\n`redlatch-harness live --scenario NAME --adapter CLIENT --pictures` runs one cell and writes its \
         timeline. `redlatch-harness scorecard --out scorecard.html` runs all of them. To add a client, write an \
         [adapter](adapters.md).\n",
    );
    out
}

fn results(card: &Scorecard, out: &mut String) {
    let names: Vec<&str> = card.clients.iter().map(Column::name).collect();
    let _ = writeln!(out, "| scenario | {} |", names.join(" | "));
    let _ = writeln!(out, "| --- |{}", " --- |".repeat(names.len()));
    for (row, scenario) in SCENARIOS.iter().enumerate() {
        let _ = write!(out, "| [{}](live.md#scenarios){} |", scenario.name, mark(scenario));
        for client in &card.clients {
            let text = client.cells.get(row).map_or_else(|| "–".to_owned(), Cell::text);
            let _ = write!(out, " {text} |");
        }
        out.push('\n');
    }

    let Scorecard { nodes, runs, harness, .. } = card;
    let shape = in_words(&card.shape);
    let _ = writeln!(out, "\nThe {nodes}; {shape}; at least {runs} runs for each cell; {harness}.");
}

/// Spells out the start of a shape, such as `n5 k3 r2`. JSON keeps the short form.
fn in_words(shape: &str) -> String {
    let Some(rest) = shape.strip_prefix('n') else { return shape.to_owned() };
    let servers = if rest.starts_with("1 ") { " server, " } else { " servers, " };
    rest.replacen(',', " locks,", 1).replacen(" k", servers, 1).replacen(" r", " clients, ", 1)
}

const fn mark(scenario: &Scenario) -> &'static str {
    match scenario.breaks {
        Breaks::Nothing => "",
        Breaks::Memory => " ¹",
        Breaks::Keys => " ²",
    }
}

fn problems(out: &mut String) {
    let _ = writeln!(out, "\n## Failures\n\n| failure | meaning |\n| --- | --- |");
    for (name, meaning) in Finding::headlines() {
        let _ = writeln!(out, "| {name} | {meaning} |");
    }
}

fn clients(card: &Scorecard, out: &mut String) {
    let _ = writeln!(
        out,
        "\n| client | adapter | versions | fencing tokens | restart guard | reports lost locks |\n\
         | --- | --- | --- | --- | --- | --- |"
    );
    for client in &card.clients {
        let can = |ability| if client.caps.contains(&ability) { "yes" } else { "no" };
        let losses = match client.losses {
            _ if !client.caps.contains(&Ability::LostEvent) => "no".to_owned(),
            (all, in_time) => format!("{in_time} of {all} in time"),
        };
        let versions = match client.versions.as_slice() {
            [] => client.title.clone(),
            versions => versions.join(", "),
        };
        let _ = writeln!(
            out,
            "| {} | `{}` | {versions} | {} | {} | {losses} |",
            client.name(),
            client.adapter,
            can(Ability::Fence),
            can(Ability::Guard)
        );
    }
}

/// Parses the output of [`json`].
///
/// # Errors
/// If it is no scorecard.
pub fn from_json(text: &str) -> serde_json::Result<Scorecard> {
    serde_json::from_str(text)
}

/// As JSON.
#[must_use]
pub fn json(card: &Scorecard) -> String {
    serde_json::to_string_pretty(card).unwrap_or_default()
}

/// As a page that stands alone; its cells link to their timelines.
#[must_use]
pub fn html(card: &Scorecard) -> String {
    let mut out = String::from(
        "<!doctype html><html lang=en><meta charset=utf-8><title>Scorecard</title><style>\
         body{font:14px system-ui,sans-serif;margin:2em;color:#222}table{border-collapse:collapse}\
         td,th{border:1px solid #ccc;padding:.3em .6em;text-align:left;vertical-align:top}\
         td.passed{background:#e6f4ea}td.failed{background:#fdecc8}td.none{color:#777}small{color:#555}\
         </style><h1>Scorecard</h1>",
    );
    let _ = write!(
        out,
        "<p>{}; {}; at least {} runs for each cell; {}.</p><table><tr><th>scenario</th>",
        escape(&card.nodes),
        escape(&card.shape),
        card.runs,
        escape(&card.harness)
    );
    for client in &card.clients {
        let versions = client.versions.join(", ");
        let _ = write!(
            out,
            "<th>{}<br><small>{}</small></th>",
            escape(client.name()),
            escape(&versions)
        );
    }
    out.push_str("</tr>");
    for (row, scenario) in SCENARIOS.iter().enumerate() {
        let _ = write!(
            out,
            "<tr><th title=\"{}\">{}{}</th>",
            escape(scenario.fault),
            scenario.name,
            mark(scenario)
        );
        for client in &card.clients {
            match client.cells.get(row) {
                Some(cell) => html_cell(cell, &mut out),
                None => out.push_str("<td class=none>–</td>"),
            }
        }
        out.push_str("</tr>");
    }
    out.push_str("</table></html>\n");
    out
}

fn html_cell(cell: &Cell, out: &mut String) {
    let class = match (cell.shows_failure(), &cell.unknown) {
        (true, _) => "failed",
        (false, None) => "passed",
        (false, Some(_)) => "none",
    };
    let mut title = cell.replay.clone();
    for found in &cell.found {
        let _ = write!(
            title,
            "\n{} in {} of {} runs: {}",
            found.problem, found.seen, cell.runs, found.story
        );
    }
    if let Some(unknown) = &cell.unknown {
        let _ = write!(title, "\n{unknown}");
    }
    let text = escape(&cell.text());
    let _ = write!(out, "<td class={class} title=\"{}\">", escape(&title));
    let _ = match &cell.timeline {
        Some(timeline) => write!(out, "<a href=\"{}\">{text}</a>", escape(timeline)),
        None => write!(out, "{text}"),
    };
    let _ = write!(
        out,
        "<details><summary><small>repeat</small></summary><code>{}</code></details></td>",
        escape(&cell.replay)
    );
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
