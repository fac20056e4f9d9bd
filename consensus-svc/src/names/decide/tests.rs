use std::sync::Arc;

use pinfold_common::Cid;
use pinfold_common::model::names::current;
use pinfold_proto::types::{ConfigureName, Following, Mirroring, PublishName, PublishSettings, Sharing};

use super::*;

const NOW: Timestamp = Timestamp::from_seconds(1_800_000_000);
const FOLLOWED: &str = "/ipns/example.com";

fn cid(number: u8) -> Vec<u8> {
    Cid::try_from([1, 0x55, 0, 1, number].as_slice()).unwrap().to_bytes()
}

#[derive(Default)]
struct World {
    names: Names,
    user: Option<Requester>,
    elapsed: i64,
}

impl World {
    fn change(&mut self, change: Change) -> Result<Name> {
        let (new_key, now) = (names::key::generate().unwrap(), Timestamp::from_seconds(NOW.seconds + self.elapsed));
        let context = Context {
            names: &self.names,
            requester: self.user.as_ref(),
            now,
            new_key: &new_key,
            default_privacy: Default::default(),
        };
        decide(&change, &context).map(|name| self.store(name))
    }

    fn store(&mut self, name: Name) -> Name {
        self.names.insert(name.name.clone(), Arc::new(Name { revision: 1, ..name.clone() }));
        name
    }

    fn publish(&mut self, number: u8, if_current: Option<Vec<u8>>) -> Result<Name> {
        self.change(Change::Publish(PublishName {
            name: "blog".to_owned(),
            cid: cid(number),
            if_current,
            ..PublishName::default()
        }))
    }

    fn complete(&mut self) -> Name {
        self.store(moved(&self.names["blog"], &self.names, 1, NOW))
    }

    fn configure(&mut self, request: ConfigureName) -> Result<Name> {
        self.change(Change::Configure(ConfigureName { name: "blog".to_owned(), ..request }))
    }

    fn check(&mut self, cid: Vec<u8>, sequence: u64) -> Name {
        self.elapsed += 1000;
        let (name, path, problem) = ("blog".to_owned(), FOLLOWED.to_owned(), "no record".to_owned());
        self.change(Change::Checked(Checked {
            name,
            path,
            cid,
            signer: vec![1],
            sequence,
            problem,
            record: Vec::new(),
        }))
        .unwrap()
    }
}

fn released(name: &Name) -> Vec<Vec<u8>> {
    name.released.iter().map(|released| released.cid.clone()).collect()
}

#[test]
fn a_version_is_released_only_when_newer_ones_are_complete() {
    let mut world = World::default();
    for number in 1..=3 {
        world.publish(number, None).unwrap();
        world.complete();
    }
    let waiting = world.publish(4, None).unwrap();
    assert_eq!((current(&waiting), waiting.released.len()), (cid(3).as_slice(), 0));
    assert_eq!(released(&world.publish(5, None).unwrap()), [cid(4)]);
    let name = world.complete();
    assert_eq!((current(&name), released(&name)), (cid(5).as_slice(), vec![cid(4), cid(1)]));
    assert!(name.sequence > waiting.sequence);
    assert_eq!(released(&world.publish(1, None).unwrap()), [cid(4)]);
    let removed = world.change(Change::Remove("blog".to_owned())).unwrap();
    assert_eq!((removed.released.len(), removed.key.len()), (5, 0));
}

#[test]
fn the_approval_of_a_list_ends_with_the_next_list() {
    let pending = Some(NameVersion { cid: cid(2), ..NameVersion::default() });
    let approved_after = |approved| {
        let mirroring = Some(Mirroring { approved, ..Mirroring::default() });
        moved(&Name { pending: pending.clone(), mirroring, ..Name::default() }, &Names::new(), 1, NOW)
            .mirroring
            .unwrap()
            .approved
    };
    assert_eq!((approved_after(cid(1)), approved_after(cid(2))), (Vec::new(), cid(2)));
}

#[test]
fn of_two_deployments_with_the_same_condition_one_fails() {
    let mut world = World::default();
    world.publish(1, Some(Vec::new())).unwrap();
    assert!(world.publish(2, Some(Vec::new())).is_err());
    world.complete();
    world.publish(2, Some(cid(1))).unwrap();
    assert!(world.publish(3, Some(cid(1))).unwrap_err().message.contains("about to point"));
    world.complete();
    assert!(world.publish(3, Some(cid(1))).is_err());
    assert_eq!(world.publish(2, Some(cid(1))).unwrap().pending, None, "a retry succeeds");
}

#[test]
fn only_the_owner_and_administrators_change_a_name() {
    let user = |name: &str, is_admin| Some(Requester { user: name.to_owned(), is_admin, is_tenant: false });
    let mut world = World { user: user("owner", false), ..World::default() };
    world.publish(1, None).unwrap();
    let domain = ConfigureName { add_domains: vec!["Example.com".to_owned()], ..ConfigureName::default() };
    assert_eq!(world.configure(domain.clone()).unwrap_err().code, Code::PermissionDenied);
    world.user = user("other", false);
    assert_eq!(world.publish(2, None).unwrap_err().code, Code::PermissionDenied);
    world.user = user("admin", true);
    let name = world.configure(domain.clone()).unwrap();
    assert_eq!((name.owner.as_str(), name.domains), ("owner", vec!["example.com".to_owned()]));
    assert!(world.change(Change::Configure(ConfigureName { name: "shop".to_owned(), ..domain })).is_err());
}

#[test]
fn no_user_can_take_all_names() {
    let mut world = World::default();
    let mut take_names = |user: &str, is_admin: bool| {
        world.user = Some(Requester { user: user.to_owned(), is_admin, is_tenant: false });
        let request = |number| ConfigureName { name: format!("{user}{number}"), ..ConfigureName::default() };
        (0..).take_while(|number| world.change(Change::Configure(request(*number))).is_ok()).count()
    };
    assert_eq!(take_names("bob", false), 200);
    assert_eq!(take_names("eve", false), 160);
    assert_eq!(take_names("ann", true), MAX_NAMES - 360);
}

#[test]
fn a_failed_look_up_or_an_older_record_unpins_nothing() {
    let mut world = World::default();
    let following = Some(Following { path: FOLLOWED.to_owned(), ..Following::default() });
    world.configure(ConfigureName { following, ..ConfigureName::default() }).unwrap();
    world.check(cid(1), 5);
    world.complete();
    for (cid_found, sequence, problem) in [(Vec::new(), 5, "no record"), (cid(2), 4, "sequence number 4")] {
        let name = world.check(cid_found, sequence);
        assert_eq!((pinned(&name).collect::<Vec<_>>(), name.released.len()), (vec![&cid(1).into()], 0));
        assert!(name.following.unwrap().problem.contains(problem));
    }
    assert!(world.check(cid(2), 6).released.is_empty());
    assert_eq!(released(&world.complete()), [cid(1)]);
    assert!(world.publish(3, None).is_err());
}

#[test]
fn sequence_numbers_rise_above_a_published_record() {
    let mut world = World::default();
    world.publish(1, None).unwrap();
    let own_sequence = world.complete().sequence;
    let report = Change::Outranked(Outranked { name: "blog".to_owned(), own_sequence, found_sequence: 1 << 60 });
    assert_eq!(world.change(report.clone()).unwrap().sequence, (1 << 60) + 1);
    assert_eq!(world.change(report).unwrap().sequence, (1 << 60) + 1, "a peer that lags changes nothing");
}

fn deployment(number: u8) -> PublishName {
    PublishName { name: "blog".to_owned(), cid: cid(number), ..PublishName::default() }
}

#[test]
fn the_settings_of_a_deployment_apply_only_with_its_version() {
    let mut world = World::default();
    world.publish(1, None).unwrap();
    world.complete();
    let add_domains = vec!["example.com".to_owned()];
    let settings = Some(PublishSettings { keep: Some(1), add_domains, ..PublishSettings::default() });
    let request =
        |expected| PublishName { settings: settings.clone(), if_current: Some(cid(expected)), ..deployment(2) };
    assert!(world.change(Change::Publish(request(9))).unwrap_err().message.contains("nothing was published"));
    for preview in [true, false] {
        let name = world.change(Change::Publish(PublishName { preview, ..request(1) })).unwrap();
        assert_eq!((name.keep, name.domains.len()), (3, 0));
    }
    let name = world.complete();
    assert_eq!((name.keep, name.domains.len(), current(&name)), (1, 1, cid(2).as_slice()));
    assert!(name.previews.is_empty() && name.versions[0].settings.is_none());

    // The owner cannot add a domain, but can repeat the deployment.
    world.user = Some(Requester::default());
    world.change(Change::Publish(request(1))).unwrap();
}

#[test]
fn a_rehearsal_lets_a_deployment_pass_that_may_be_a_repetition() {
    let mut world = World::default();
    for number in 1..=3 {
        world.publish(number, None).unwrap();
        world.complete();
    }
    let mut passes = |expected: Vec<u8>| {
        let request = PublishName { cid: Vec::new(), if_current: Some(expected), ..deployment(0) };
        world.change(Change::Publish(request)).is_ok()
    };
    assert_eq!([cid(3), cid(2), cid(1), Vec::new()].map(&mut passes), [true, true, false, false]);
}

#[test]
fn a_name_becomes_private_at_once_but_public_only_with_its_version() {
    let stating = |number, private| {
        let settings = Some(PublishSettings { private: Some(private), ..PublishSettings::default() });
        PublishName { settings, ..deployment(number) }
    };
    let mut world = World::default();
    world.publish(1, None).unwrap();
    world.complete();
    assert!(world.change(Change::Publish(PublishName { preview: true, ..stating(2, true) })).is_err());
    assert!(world.change(Change::Publish(stating(2, true))).unwrap().private);
    world.complete();

    assert!(world.change(Change::Publish(PublishName { preview: true, ..stating(3, false) })).is_err());
    assert!(world.change(Change::Publish(stating(3, false))).unwrap().private);
    let stay_private = ConfigureName { name: "blog".to_owned(), private: Some(true), ..ConfigureName::default() };
    world.change(Change::Configure(stay_private)).unwrap();
    assert!(world.complete().private);

    assert!(world.change(Change::Publish(stating(4, false))).unwrap().private);
    assert!(!world.complete().private);
}

#[test]
fn previews_stay_pinned_until_newer_ones_replace_them() {
    let mut world = World::default();
    let mut preview =
        |number| world.change(Change::Publish(PublishName { preview: true, ..deployment(number) })).unwrap();
    for number in (1..=10).chain([1]) {
        assert!(preview(number).released.is_empty());
    }
    let name = preview(11);
    assert_eq!((released(&name), pinned(&name).count()), (vec![cid(2)], 10));
    assert!(name.pending.is_none() && name.versions.is_empty());

    world.publish(11, None).unwrap();
    let name = world.configure(ConfigureName { remove_previews: true, ..ConfigureName::default() }).unwrap();
    assert_eq!((pinned(&name).collect::<Vec<_>>(), name.released.len()), (vec![&cid(11).into()], 10));
}

fn share() -> ConfigureName {
    ConfigureName { sharing: Some(Sharing::default()), ..ConfigureName::default() }
}

#[test]
fn a_share_that_ends_leaves_a_short_record_but_no_key() {
    let mut world = World::default();
    world.configure(share()).unwrap();
    world.change(Change::PublishList(deployment(1))).unwrap();
    let shared = world.complete();
    let removed = world.change(Change::Remove("blog".to_owned())).unwrap();
    let id = pinfold_common::ids::peer_from_bytes(&shared.id).unwrap();
    let last = ipfs_ipns::Record::verify(&id, removed.records[0].record.clone(), NOW).unwrap();
    assert!(removed.key.is_empty() && last.sequence > shared.sequence && last.expiry.seconds == NOW.seconds + 86_400);
    assert_eq!(last.value, format!("/ipfs/{}", names::text::cid(&cid(1))));

    world.store(Name { released: Vec::new(), ..removed.clone() });
    let again = world.publish(2, None).unwrap();
    assert!(again.sharing.is_none() && !again.removed && again.revision == 1 && again.records == removed.records);
    assert_eq!(records::without_expired(&again, NOW), None);
    assert_eq!(records::without_expired(&again, last.expiry).unwrap().records, []);
}

#[test]
fn no_list_appears_under_an_imported_key_before_the_takeover() {
    let import = ConfigureName { key: Some(names::key::generate().unwrap()), ..ConfigureName::default() };
    for requests in [[share(), import.clone()], [import, share()]] {
        let mut world = World::default();
        let [first, second] = requests;
        if world.configure(first).unwrap().sharing.is_some() {
            world.change(Change::PublishList(deployment(1))).unwrap();
            world.complete();
        }
        world.configure(second).unwrap();
        let name = world.configure(share()).unwrap();
        assert!(name.versions.is_empty() && name.sharing.unwrap().is_taking_over);
        assert!(world.change(Change::PublishList(deployment(2))).is_err());
        world.configure(ConfigureName { replace_list: true, ..share() }).unwrap();
        world.change(Change::PublishList(deployment(2))).unwrap();
    }
}

#[test]
fn empty_versions_never_push_out_the_last_one_with_files() {
    let mut world = World::default();
    let mut publish = |number: u8, is_empty: bool| {
        let settings = Some(PublishSettings { keep: Some(1), ..PublishSettings::default() });
        let request =
            PublishName { name: "blog".to_owned(), cid: cid(number), is_empty, settings, ..Default::default() };
        world.change(Change::Publish(request)).unwrap();
        let kept = world.complete().versions.into_iter().filter(|version| version.kept);
        kept.map(|version| version.cid).collect::<Vec<_>>()
    };
    publish(0, false);
    for number in 1..60 {
        assert_eq!(publish(number, true), [cid(number), cid(0)]);
    }
    assert_eq!(publish(60, false), [cid(60)]);
}

#[test]
fn a_restored_share_publishes_none_of_its_old_lists() {
    let mut first = World::default();
    let share = ConfigureName { name: "blog".to_owned(), sharing: Some(Sharing::default()), ..Default::default() };
    first.change(Change::Configure(share)).unwrap();
    let list = Change::PublishList(PublishName { name: "blog".to_owned(), cid: cid(1), ..PublishName::default() });
    first.change(list.clone()).unwrap();
    let saved = first.complete();

    let mut world = World::default();
    let restored = world.change(Change::Restore(saved.clone())).unwrap();
    assert!(restored.versions.is_empty() && restored.sharing.unwrap().is_taking_over);
    assert_eq!(restored.released[0].cid, cid(1));
    world.change(list).unwrap_err();

    let outranked = Outranked { name: saved.name, own_sequence: saved.sequence, found_sequence: saved.sequence + 1 };
    assert!(first.change(Change::Outranked(outranked)).unwrap().versions.is_empty());
}

#[test]
fn a_purge_in_an_earlier_log_does_not_block_the_edits_of_a_restored_name() {
    let saved = Name { purged_index: 1000, ..World::default().publish(1, None).unwrap() };
    assert_eq!(World::default().change(Change::Restore(saved.clone())).unwrap().purged_index, 0);

    let imported = crate::names::after_restore(&Names::from([(saved.name.clone(), Arc::new(saved))]));
    assert!(imported.values().all(|name| name.purged_index == 0));
}

#[test]
fn a_restored_key_does_not_take_the_name_of_a_newer_key() {
    let key = |label: &str| Name {
        name: label.to_owned(),
        key_name: "Key_A".to_owned(),
        ..World::default().publish(1, None).unwrap()
    };
    let mut world = World::default();
    assert_eq!(world.change(Change::Restore(key("key-1"))).unwrap().key_name, "Key_A");
    assert_eq!(world.change(Change::Restore(key("key-2"))).unwrap().key_name, "");
}

#[test]
fn a_key_gets_a_number_if_another_key_goes_by_its_label() {
    let key = |label: &str, key_name: &str| Name {
        name: label.to_owned(),
        key_name: key_name.to_owned(),
        ..World::default().publish(1, None).unwrap()
    };
    let mut world = World::default();
    world.store(key("next", "blog"));
    assert_eq!(world.change(Change::Restore(key("blog", ""))).unwrap().key_name, "blog-2");

    world.store(Name { orphaned: true, ..key("blog", "") });
    let request = ConfigureName { name: "blog".to_owned(), give_back: true, ..ConfigureName::default() };
    assert_eq!(world.change(Change::Configure(request)).unwrap().key_name, "blog-2");

    world.names.remove("blog");
    assert_eq!(world.publish(1, None).unwrap().key_name, "blog-2");
}

#[test]
fn a_name_without_a_key_gets_its_own_from_a_backup() {
    let saved = World::default().publish(1, None).unwrap();
    let mut world = World::default();
    world.change(Change::Restore(Name { key: Vec::new(), ..saved.clone() })).unwrap();
    world.publish(2, None).unwrap();
    let of_another = World::default().publish(1, None).unwrap();
    assert!(world.change(Change::Restore(of_another)).unwrap().key.is_empty());
    let restored = world.change(Change::Restore(saved.clone())).unwrap();
    assert_eq!((restored.key, restored.pending.unwrap().cid), (saved.key, cid(2)));
}

#[test]
fn only_a_listed_default_key_gives_way_to_a_backup() {
    let create = |label: &str, is_for_listing| {
        Change::Configure(ConfigureName { name: label.to_owned(), is_for_listing, ..ConfigureName::default() })
    };
    let publish =
        |label: &str| Change::Publish(PublishName { name: label.to_owned(), cid: cid(1), ..PublishName::default() });
    for (changes, gives_way) in [
        (vec![create("self", true)], true),
        (vec![create("self", false)], false),
        (vec![create("self", true), create("self", false)], false),
        (vec![create("self", false), create("self", true)], false),
        (vec![create("self", true), publish("self")], false),
        (vec![create("blog", true)], false),
    ] {
        let mut world = World::default();
        let existing = changes.into_iter().map(|change| world.change(change).unwrap()).reduce(|_, new| new).unwrap();
        let saved = World::default().change(publish(&existing.name)).unwrap();
        let restored = world.change(Change::Restore(saved.clone())).unwrap();
        assert_eq!((restored.id, restored.revision), (if gives_way { saved.id } else { existing.id }, 1));
    }
}

#[test]
fn a_listed_default_key_that_is_shown_as_private_stays_so() {
    let mut world = World::default();
    let listing = ConfigureName { name: "self".to_owned(), is_for_listing: true, ..ConfigureName::default() };
    let listed = world.change(Change::Configure(listing)).unwrap();
    world.store(Name { private: true, ..listed });
    let publish = PublishName { name: "self".to_owned(), cid: cid(1), ..PublishName::default() };
    assert!(world.change(Change::Publish(publish)).unwrap().private);
}
