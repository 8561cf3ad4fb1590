//! Decides which primary to follow if sentinels disagree.
//!
//! `nodes/primary.ts` of the npm package has the same rule, and `tests/sentinels.txt` tests both.

pub(crate) type HostAndPort = (String, u16);

/// A sentinel's view of the primary.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct SentinelReply {
    pub(crate) address: HostAndPort,
    /// The sentinel's configuration epoch. It grows with each failover, but restarts at 0 with a
    /// new configuration file. `None` if the user lacks the ACL permission to read it.
    pub(crate) epoch: Option<u64>,
    pub(crate) is_down: bool,
    pub(crate) is_replica: bool,
    /// Whether the sentinel's previous reply named another server.
    pub(crate) has_switched: bool,
    /// Whether the sentinel leads a failover at the moment.
    pub(crate) is_failing_over: bool,
}

/// Chooses the primary from the sentinels' replies, by the highest epoch and then the most votes.
/// Returns one reply that names it, or in a tie one reply for each tied server.
///
/// `latest` has an entry for each listed sentinel, and `followed` is the previous choice.
pub(crate) fn choose(
    latest: &[Option<SentinelReply>],
    followed: Option<&SentinelReply>,
) -> Vec<SentinelReply> {
    let agreed = agreed_on(latest);
    let has_epochs = latest.iter().flatten().all(|it| it.epoch.is_some());
    let epoch = |it: &SentinelReply| it.epoch.filter(|_| has_epochs);
    let rank = |it: &SentinelReply| (epoch(it), votes(latest, &it.address));

    // Ignore a sentinel whose server is unusable, if a majority names another server. A sentinel
    // that is left over from an earlier set-up keeps its high epoch forever, because it accepts
    // only a higher one (`sentinelProcessHelloMessage` in `sentinel.c` of Redis 7.0.15). By the
    // epoch alone, its dead primary would win.
    let is_outvoted = |it: &SentinelReply| agreed.is_some_and(|agreed| *agreed != it.address);
    let is_usable = |it: &SentinelReply| !it.is_down && !it.is_replica;
    let credible = latest.iter().flatten().filter(|it| is_usable(it) || !is_outvoted(it));

    let top = credible.clone().map(rank).max();
    let mut best: Vec<_> = credible.filter(|it| Some(rank(it)) == top).cloned().collect();

    // If no majority agrees, the sentinels that have not replied may be the ones with the latest
    // information. So keep `followed`, unless one of the best replies is newer and names a usable
    // server.
    if let Some(followed) = followed
        && agreed.is_none()
    {
        let is_newer = |it: &SentinelReply| match epoch(it).zip(followed.epoch) {
            Some((epoch, known)) => epoch > known,
            None => it.has_switched,
        };
        if !best.iter().any(|it| is_usable(it) && is_newer(it)) {
            return vec![followed.clone()];
        }
    }

    best.sort_by(|one, other| one.address.cmp(&other.address));
    best.dedup_by(|one, other| one.address == other.address);
    best
}

/// Returns the server that a majority of the listed sentinels name.
pub(crate) fn agreed_on(latest: &[Option<SentinelReply>]) -> Option<&HostAndPort> {
    let mut named = latest.iter().flatten().map(|it| &it.address);
    named.find(|address| 2 * votes(latest, address) > latest.len())
}

/// Counts the sentinels that report `address`. A replica gets no votes, because it cannot grant a
/// lock.
fn votes(latest: &[Option<SentinelReply>], address: &HostAndPort) -> usize {
    latest.iter().flatten().filter(|it| it.address == *address && !it.is_replica).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_primary_is_chosen_as_the_table_says() {
        let table = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/sentinels.txt");
        let table = std::fs::read_to_string(table).unwrap();

        for row in table.lines().filter(|row| !row.is_empty() && !row.starts_with('#')) {
            let cells: Vec<_> = row.split('|').map(str::trim).collect();
            let latest: Vec<_> = cells[0].split(' ').map(parse).collect();

            let chosen = choose(&latest, parse(cells[1]).as_ref());
            let chosen: Vec<_> = chosen.iter().map(print).collect();
            assert_eq!(chosen.join(" "), cells[2], "{row}");
        }
    }

    fn parse(word: &str) -> Option<SentinelReply> {
        (word != "-").then(|| SentinelReply {
            address: (word[..1].to_owned(), 0),
            epoch: word[1..2].parse().ok(),
            is_down: word.ends_with('!'),
            is_replica: word.ends_with('r'),
            has_switched: word.ends_with('s'),
            is_failing_over: false,
        })
    }

    fn print(reply: &SentinelReply) -> String {
        let epoch = reply.epoch.map_or("?".to_owned(), |epoch| epoch.to_string());
        format!("{}{epoch}", reply.address.0)
    }
}
