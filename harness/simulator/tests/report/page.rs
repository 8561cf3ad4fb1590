//! Tests the page as a file: which events it contains, how large it is, and what it must not
//! contain.

use redlatch_simulator::check::{Invariant, Violation};
use redlatch_simulator::history::{Event, History, Process, What};
use redlatch_simulator::internal::{MAX_PAGE_BYTES, timeline_json};
use redlatch_simulator::report::{Case, Effect, Fault, timeline_html};
use serde_json::Value;

use crate::stories::{C0, MS, everything, long, unbacked, untimed};

/// Returns the JSON in a page: the run's metadata, and its events.
fn data(page: &str) -> (Value, Vec<Value>) {
    let (_, rest) = page.split_once("id=\"history\">").expect("there is such an element");
    let (text, _) = rest.split_once("</script>").expect("it ends");
    let mut about: Value = serde_json::from_str(text).unwrap_or_else(|e| panic!("{e}: {text}"));
    let events = about["events"].take();
    (about, events.as_array().expect("a list").clone())
}

fn violated(case: Case) -> Case {
    let last = case.history.events().last().expect("something happened");
    let violation = Violation {
        invariant: Invariant::Progress,
        time: last.time,
        client: None,
        story: "it stops here".to_owned(),
    };
    Case { violation: Some(violation), ..case }
}

#[test]
fn a_short_history_is_in_the_page_as_it_is_in_its_file() {
    for case in [unbacked(), everything(), untimed(), Case::default()] {
        let (about, events) = data(&timeline_html(&case));
        let alone: Value = serde_json::from_str(&timeline_json(&case)).expect("JSON");
        assert_eq!(alone["events"].as_array(), Some(&events));
        let lines = case.history.to_json_lines();
        let lines = lines.lines().map(|line| serde_json::from_str(line).expect("JSON"));
        assert_eq!(events, lines.collect::<Vec<Value>>());
        assert_eq!((&about["standing"], &about["left_out"]), (&0.into(), &0.into()));
    }
}

#[test]
fn of_a_long_history_the_page_has_the_end_with_the_violation() {
    for rounds in [300, 10_000] {
        let case = violated(long(rounds));
        let page = timeline_html(&case);
        assert!(page.len() <= MAX_PAGE_BYTES && page.len() > MAX_PAGE_BYTES / 4 * 3);
        let (about, events) = data(&page);
        let all = case.history.events().len();
        assert_eq!(events.last().expect("events")["index"], all - 1);
        assert_eq!(about["left_out"], all - events.len());
    }
}

/// The violation can be anywhere in the history, because runs on real servers continue after it.
#[test]
fn of_a_long_history_the_page_has_the_violation_wherever_it_is() {
    let case = violated(long(10_000));
    for place in [0, 10, 5_000, case.history.events().len() - 10] {
        let mut case = case.clone();
        let time = case.history.events()[place].time;
        case.violation.as_mut().expect("one").time = time;
        let page = timeline_html(&case);
        assert!(page.len() <= MAX_PAGE_BYTES && page.len() > MAX_PAGE_BYTES / 4 * 3);
        let (about, events) = data(&page);
        let part = &events[about["standing"].as_u64().expect("a number") as usize..];
        assert!(part.iter().any(|event| event["time_ns"] == time), "event {place} is left out");
    }
}

#[test]
fn without_a_violation_the_page_has_the_part_with_most_faults() {
    let mut case = long(3_000);
    let mut events = case.history.events().to_vec();
    let fault = |at: u64| (at, Process::Harness, What::FaultBegan { fault: 0 });
    let faults = [fault(5_000 * MS), fault(20_000 * MS), fault(20_001 * MS)];
    events.extend(faults.map(|(time, process, what)| Event { time, process, what }));
    events.sort_by_key(|event| event.time);
    case.history = History::recording();
    events.iter().for_each(|event| case.history.note(event.time, event.process, event.what));
    let (about, events) = data(&timeline_html(&case));
    let first = about["standing"].as_u64().expect("a number") as usize;
    assert_eq!(events[first]["time_ns"], 20_000 * MS);
}

/// A page shows only a part of a long history. If a node got a key long before that part and still
/// has it, the page must show the key.
#[test]
fn what_stands_since_before_the_part_is_in_the_page() {
    let mut case = long(1);
    case.history = History::recording();
    let key = |owner| What::Key { resource: 0, owner, until: u64::MAX };
    case.history.note(MS, Process::Node(4), key(None));
    case.history.note(2 * MS, Process::Node(4), key(Some(C0)));
    for event in
        long(1_000).history.events().iter().filter(|event| event.process != Process::Node(4))
    {
        case.history.note(event.time + 3 * MS, event.process, event.what);
    }
    let (about, events) = data(&timeline_html(&violated(case)));
    let standing = &events[..about["standing"].as_u64().expect("a number") as usize];
    let keys: Vec<&Value> = standing.iter().filter(|event| event["process"] == "n4").collect();
    assert_eq!(keys.len(), 1);
    assert_eq!(keys[0]["owner"], "c0.1/1");
}

#[test]
fn nothing_is_loaded_from_elsewhere() {
    let page = timeline_html(&everything());
    assert!(page.contains("Content-Security-Policy\" content=\"default-src 'none';"));
    let rest = page.replace("http://www.w3.org/2000/svg", "");
    for loads in ["http:", "https:", "//cdn", "src=", "@import", "@font-face", "<link", "fetch("] {
        assert!(!rest.contains(loads), "{loads}");
    }
}

/// Returns a case whose text fields are set to `evil`.
pub(crate) fn evil_case(evil: &str) -> Case {
    let mut case = unbacked();
    for text in [&mut case.tier, &mut case.title, &mut case.replay] {
        evil.clone_into(text);
    }
    case.commit = Some(evil.to_owned());
    case.plan = Some(evil.to_owned());
    case.shape.faults =
        vec![Fault { targets: Vec::new(), text: evil.to_owned(), effect: Effect::Lasts }];
    if let Some(violation) = &mut case.violation {
        evil.clone_into(&mut violation.story);
        violation.client = None;
    }
    case
}

#[test]
fn no_text_ends_the_element_that_it_is_in() {
    let evil = "</script><script>window.evil=1</script>/* page.css *//* page.mjs *//* history */";
    let page = timeline_html(&evil_case(evil));
    assert_eq!(
        page.matches("</script>").count(),
        timeline_html(&unbacked()).matches("</script>").count()
    );
    let (about, events) = data(&page);
    assert_eq!(about["title"], evil);
    assert_eq!(events.len(), unbacked().history.events().len());
}
