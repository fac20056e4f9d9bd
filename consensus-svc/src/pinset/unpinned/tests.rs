use pinfold_proto::storage::UploadChange;

use super::*;

const ID: u64 = 7;

fn copy(peer: u8, hold: u64) -> UploadCopy {
    UploadCopy { peer_id: vec![peer], hold, ..UploadCopy::default() }
}

fn upload(view: &View, copies: &[UploadCopy], expire_at_seconds: i64) -> Reservation {
    let (account, copies) = (account_of(&view.accounts, ""), copies.to_vec());
    Reservation { id: ID, account, size_bytes: 100, copies, expire_at_seconds, ..Reservation::default() }
}

fn apply(view: &mut View, index: u64, one: Change) {
    view.unpinned.entry(ID).or_default();
    change(view, index, &ChangeUploads { changes: vec![UploadChange { change: Some(one) }], ends_reservation: 0 });
}

fn keep_on(view: &mut View, index: u64, copies: &[UploadCopy], expire_at_seconds: i64) {
    let record = upload(view, copies, expire_at_seconds);
    apply(view, index, Change::Keep(record));
}

fn ended_holds(view: &View) -> Vec<(u8, u64, UploadEnd)> {
    view.dirty.unpinned.ended_holds.iter().map(|((peer, hold), why)| (peer.to_vec()[0], *hold, *why)).collect()
}

fn charged(view: &View) -> u64 {
    view.unpinned_sums.of_accounts.values().map(|sum| sum.bytes).sum()
}

#[test]
fn a_repeated_upload_costs_nothing_wherever_it_goes() {
    let mut view = View::default();
    keep_on(&mut view, 1, &[copy(1, 10), copy(2, 20)], 0);

    keep_on(&mut view, 2, &[copy(2, 21), copy(3, 30)], 0);

    assert_eq!(charged(&view), 200);
    assert_eq!(ended_holds(&view), [(1, 10, UploadEnd::Replaced), (2, 20, UploadEnd::Replaced)]);
}

#[test]
fn a_repetition_neither_shortens_the_time_nor_lowers_the_copies() {
    let mut view = View::default();
    keep_on(&mut view, 1, &[copy(1, 10), copy(2, 20)], 0);

    keep_on(&mut view, 2, &[copy(1, 11)], 3600);

    let record = record(&view, ID).unwrap();
    assert!(is_kept(&record));
    assert_eq!(record.copies, [copy(1, 11), copy(2, 20)]);
}

#[test]
fn the_later_hold_of_a_peer_stays_in_any_order() {
    for holds in [[10, 11], [11, 10]] {
        let mut view = View::default();
        for hold in holds {
            let record = upload(&view, &[copy(1, hold)], 0);
            apply(&mut view, 1, Change::Adopt(record));
        }
        assert_eq!(record(&view, ID).unwrap().copies, [copy(1, 11)]);
        assert_eq!(ended_holds(&view), [(1, 10, UploadEnd::Replaced)]);
    }
}

#[test]
fn an_order_spares_a_record_that_has_changed_since_it_was_decided() {
    let mut view = View::default();
    keep_on(&mut view, 5, &[copy(1, 10)], 0);
    let order = |up_to_index| EndUpload { id: ID, up_to_index, copy: None, reason: UploadEnd::Expired.into() };

    apply(&mut view, 6, Change::End(order(4)));
    assert_eq!((charged(&view), ended_holds(&view)), (100, vec![]));

    apply(&mut view, 7, Change::End(order(5)));
    assert_eq!(ended_holds(&view), [(1, 10, UploadEnd::Expired)]);
    assert_eq!(*view.unpinned_sums, Sums { withdrawn_at: 7, ..Sums::default() });
}

#[test]
fn a_removed_account_is_marked_until_its_last_record_has_ended() {
    let mut view = View::default();
    keep_on(&mut view, 1, &[copy(1, 10), copy(2, 20)], 0);
    remove_user(&mut view, "");

    let departure = |gone| (Some(gone), UploadEnd::Reported, 1);
    for (copy, reason, marks) in [departure(copy(1, 10)), departure(copy(2, 20)), (None, UploadEnd::Cancelled, 0)] {
        let order = EndUpload { id: ID, up_to_index: 0, copy, reason: reason.into() };
        apply(&mut view, 2, Change::End(order));
        assert_eq!(removed_accounts(&view.settings).len(), marks);
    }
}

#[test]
fn the_copy_of_a_removed_peer_ends_with_its_upload_unless_its_disk_has_returned() {
    for (has_returned, expected) in [(false, UploadEnd::Cancelled), (true, UploadEnd::Reported)] {
        let mut view = View::default();
        keep_on(&mut view, 1, &[copy(1, 10), copy(2, 20)], 0);
        let order =
            |copy, reason: UploadEnd| Change::End(EndUpload { id: ID, up_to_index: 0, copy, reason: reason.into() });
        apply(&mut view, 2, order(Some(copy(2, 20)), UploadEnd::Reported));
        assert_eq!(charged(&view), 100);
        if has_returned {
            let claimed = upload(&view, &[copy(3, 20)], 0);
            apply(&mut view, 3, Change::Adopt(claimed));
        }

        apply(&mut view, 4, order(None, UploadEnd::Cancelled));

        assert!(ended_holds(&view).contains(&(2, 20, expected)), "{:?}", ended_holds(&view));
    }
}

#[test]
fn a_record_outlasts_its_last_peer_without_a_charge_until_it_is_cancelled() {
    let mut view = View::default();
    keep_on(&mut view, 1, &[copy(1, 10)], 0);
    let order =
        |copy, reason: UploadEnd| Change::End(EndUpload { id: ID, up_to_index: 0, copy, reason: reason.into() });

    apply(&mut view, 2, order(Some(copy(1, 10)), UploadEnd::Reported));
    assert_eq!((record(&view, ID).unwrap().departed, charged(&view)), (vec![copy(1, 10)], 0));
    assert!(view.unpinned_sums.has_records(None));

    apply(&mut view, 3, order(None, UploadEnd::Cancelled));
    assert_eq!(ended_holds(&view), [(1, 10, UploadEnd::Cancelled)]);
    assert!(record(&view, ID).is_none() && !view.unpinned_sums.has_records(None));
}

#[test]
fn a_copy_that_another_peer_has_taken_over_does_not_depart() {
    let mut view = View::default();
    keep_on(&mut view, 1, &[copy(1, 10)], 0);
    let taken_over = upload(&view, &[copy(2, 10)], 0);
    apply(&mut view, 2, Change::Adopt(taken_over));

    let order = EndUpload { id: ID, up_to_index: 0, copy: Some(copy(1, 10)), reason: UploadEnd::Reported.into() };
    apply(&mut view, 3, Change::End(order));

    let record = record(&view, ID).unwrap();
    assert_eq!((record.copies, record.departed), (vec![copy(2, 10)], Vec::new()));
}

#[test]
fn a_private_repetition_ends_all_public_copies() {
    let mut view = View::default();
    keep_on(&mut view, 1, &[copy(1, 10), copy(2, 20), copy(3, 30)], 0);
    let departure = EndUpload { id: ID, up_to_index: 0, copy: Some(copy(3, 30)), reason: UploadEnd::Reported.into() };
    apply(&mut view, 2, Change::End(departure));
    let private = Reservation { private: true, ..upload(&view, &[copy(1, 11)], 3600) };

    apply(&mut view, 3, Change::Keep(private));

    let record = record(&view, ID).unwrap();
    assert!(record.private && is_kept(&record) && record.departed.is_empty());
    assert_eq!((record.copies, charged(&view)), (vec![copy(1, 11)], 100));
    assert_eq!(ended_holds(&view), [(1, 10), (2, 20), (3, 30)].map(|(peer, hold)| (peer, hold, UploadEnd::Replaced)));
}

#[test]
fn a_repetition_takes_the_place_of_a_departed_copy() {
    let mut view = View::default();
    keep_on(&mut view, 1, &[copy(1, 10)], 0);
    let departure = EndUpload { id: ID, up_to_index: 0, copy: Some(copy(1, 10)), reason: UploadEnd::Reported.into() };
    apply(&mut view, 2, Change::End(departure));

    keep_on(&mut view, 3, &[copy(2, 20)], 0);

    assert_eq!(ended_holds(&view), [(1, 10, UploadEnd::Replaced)]);
    assert!(record(&view, ID).unwrap().departed.is_empty());
}

#[test]
fn the_earlier_hold_of_a_peer_does_not_make_its_later_one_public() {
    let mut view = View::default();
    for (hold, private) in [(11, true), (10, false)] {
        let claimed = Reservation { private, ..upload(&view, &[copy(1, hold)], 0) };
        apply(&mut view, 1, Change::Adopt(claimed));
    }

    assert!(record(&view, ID).unwrap().private);
}
