//! Compares `Quorum::verdict` with a brute-force version, which tries every combination of replies
//! (R5, R8).

use redlatch_core::{MAX_NODES, NodeId, NodeSet, Quorum, Tally, Verdict};

/// A node's vote so far.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Vote {
    Accepted,
    Rejected,
    Unknown,
    Quarantined,
    Nothing,
}

const VOTES: [Vote; 5] =
    [Vote::Accepted, Vote::Rejected, Vote::Unknown, Vote::Quarantined, Vote::Nothing];

/// Won if a majority accepted. Lost if no combination of replies from the pending nodes makes a
/// majority. Otherwise pending.
fn slow_verdict(said: &[Vote]) -> Verdict {
    let is_majority = |accepted: usize| 2 * accepted > said.len();
    let accepted = said.iter().filter(|&&said| said == Vote::Accepted).count();
    let silent = said.iter().filter(|&&said| said == Vote::Nothing).count();
    // Each bit is one pending node, and whether it accepts in the end.
    let mut completions = 0..1_u32 << silent;
    if is_majority(accepted) {
        Verdict::Won
    } else if completions.any(|applying| is_majority(accepted + applying.count_ones() as usize)) {
        Verdict::Pending
    } else {
        Verdict::Failed
    }
}

fn verdict(said: &[Vote]) -> Verdict {
    let who = |what: &[Vote]| -> NodeSet {
        let nodes = said.iter().enumerate().filter(|(_, said)| what.contains(said));
        nodes.filter_map(|(index, _)| NodeId::new(index)).collect()
    };
    let tally = Tally {
        accepted: who(&[Vote::Accepted]),
        rejected: who(&[Vote::Rejected]),
        unknown: who(&[Vote::Unknown, Vote::Quarantined]),
        quarantined: who(&[Vote::Quarantined]),
    };
    Quorum::of(said.len()).expect("1 to 16 nodes").verdict(&tally)
}

#[test]
fn every_split_of_1_to_16_nodes_is_decided_as_soon_as_arithmetic_permits() {
    let mut splits = 0;
    for nodes in 1..=MAX_NODES {
        for accepted in 0..=nodes {
            for rejected in 0..=nodes - accepted {
                for unknown in 0..=nodes - accepted - rejected {
                    let mut said = [Vote::Nothing; MAX_NODES];
                    said[..accepted].fill(Vote::Accepted);
                    said[accepted..][..rejected].fill(Vote::Rejected);
                    said[accepted + rejected..][..unknown].fill(Vote::Unknown);
                    let said = &said[..nodes];
                    assert_eq!(verdict(said), slow_verdict(said), "{said:?}");
                    splits += 1;
                }
            }
        }
    }
    // Check that every split was tried. There are C(n + 3, 3) ways to split n nodes among the 4
    // kinds of vote, summed here for n from 1 to 16.
    assert_eq!(splits, 4_844);
}

#[test]
fn it_matters_how_many_said_what_and_not_who() {
    for nodes in 1..=6 {
        for number in 0..VOTES.len().pow(nodes) {
            let said: Vec<_> =
                (0..nodes).map(|node| VOTES[number / 5_usize.pow(node) % 5]).collect();
            assert_eq!(verdict(&said), slow_verdict(&said), "{said:?}");
        }
    }
}

/// Checks `Quorum::meets` by brute force: for two lists of nodes, written as bit sets, it tests
/// whether every majority of one list overlaps every majority of the other.
#[test]
fn majorities_of_two_lists_meet_if_the_lists_have_enough_nodes_in_common() {
    let majorities = |nodes: u32| {
        (0..1_u32 << 10)
            .filter(move |set| set & !nodes == 0 && 2 * set.count_ones() > nodes.count_ones())
    };
    for (ours, theirs) in (1..=5).flat_map(|ours| (1..=5).map(move |theirs| (ours, theirs))) {
        for common in 0..=ours.min(theirs) {
            let (one, other) = ((1_u32 << ours) - 1, ((1 << theirs) - 1) << (ours - common));
            let meet = majorities(one).all(|set| majorities(other).all(|it| set & it != 0));
            let quorum = |nodes| Quorum::of(nodes).expect("1 to 5 nodes");
            assert_eq!(
                quorum(ours).meets(quorum(theirs), common),
                meet,
                "{ours} {theirs} {common}"
            );
        }
    }
}

#[test]
fn a_tie_is_lost() {
    for nodes in (2..=MAX_NODES).step_by(2) {
        for other in [Vote::Rejected, Vote::Unknown, Vote::Quarantined] {
            let mut said = vec![Vote::Accepted; nodes];
            said[nodes / 2..].fill(other);
            assert_eq!(verdict(&said), Verdict::Failed, "{said:?}");
            said[nodes / 2] = Vote::Nothing;
            assert_eq!(verdict(&said), Verdict::Pending, "{said:?}");
            said[nodes / 2] = Vote::Accepted;
            assert_eq!(verdict(&said), Verdict::Won, "{said:?}");
        }
    }
}

#[test]
fn unknown_is_not_a_vote() {
    for nodes in 1..=MAX_NODES {
        let said = vec![Vote::Unknown; nodes];
        assert_eq!(verdict(&said), Verdict::Failed);
    }
}

/// Checks that comparing with `slow_verdict` can detect a mistake. The planted mistake treats
/// unknown votes as pending, so `slow_verdict` must disagree with `Quorum::verdict`.
#[test]
fn the_slow_version_can_tell_a_wrong_verdict() {
    let said = [Vote::Accepted, Vote::Unknown, Vote::Unknown];
    let hopeful = said.map(|said| if said == Vote::Unknown { Vote::Nothing } else { said });
    assert_ne!(slow_verdict(&hopeful), verdict(&said));
}

#[test]
fn a_set_of_nodes_has_each_of_them_once_and_is_shown_by_their_names() {
    let set = |nodes: &[usize]| -> NodeSet {
        nodes.iter().filter_map(|index| NodeId::new(*index)).collect()
    };
    let both = set(&[0, 1]).union(set(&[1, 15]));
    assert_eq!(both, set(&[15, 1, 0]));
    assert_eq!(
        format!("{both:?}"),
        format!("{:?}", both.iter().collect::<std::collections::BTreeSet<_>>())
    );
}
