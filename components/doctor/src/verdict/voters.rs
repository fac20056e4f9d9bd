//! Judges whether the voters can lose a machine. Contains only pure functions.

use std::collections::BTreeMap;

use pinfold_common::model::peerset::PeerSet;

use crate::finding::{Finding, Severity};

const KIND: &str = "voters";
/// Smallest number of machines on which a majority can survive the failure of any one.
const ENOUGH_MACHINES: usize = 3;
const ADD_WITNESS: &str = "A small machine is enough for a witness, which stores no content: `ctl join --witness`.";

pub fn finding(peerset: &PeerSet) -> Option<Finding> {
    let mut machines: BTreeMap<&str, usize> = BTreeMap::new();
    for peer in &peerset.peers {
        *machines.entry(peer.machine()).or_default() += usize::from(peer.voter);
    }
    let voters: usize = machines.values().sum();
    let (machine, held) = machines.iter().max_by_key(|(_, held)| **held)?;
    // That a single machine can fail needs no mention.
    if *held < 2 || 2 * held < voters || machines.len() == 1 {
        return even_number(voters);
    }

    let what = format!("The machine {machine} has {held} of the {voters} voters.");
    let why = "While that machine is down, nothing can be changed.";
    let finding = if machines.len() < ENOUGH_MACHINES {
        Finding::new(Severity::Advice, KIND, what, why, format!("If that matters, add a third machine. {ADD_WITNESS}"))
    } else {
        let action = "The leader gives each machine one vote as soon as the peers on the other machines work.";
        Finding::new(Severity::Risk, KIND, what, why, action)
    };
    Some(finding.with_command("ctl peers ls"))
}

fn even_number(voters: usize) -> Option<Finding> {
    if voters == 0 || voters % 2 == 1 {
        return None;
    }
    let (why, action) = match voters {
        2 => (
            "While one of the two voters is down, nothing can be changed.".to_owned(),
            format!("Add a third peer. {ADD_WITNESS}"),
        ),
        _ => (
            format!("{voters} voters tolerate no more failures than {}.", voters - 1),
            "Add a peer or a witness on another machine.".to_owned(),
        ),
    };
    let what = format!("The cluster has {voters} voters, an even number.");
    Some(Finding::new(Severity::Advice, KIND, what, why, action).with_command("ctl peers invite"))
}
