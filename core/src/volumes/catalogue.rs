//! Decides about the backups of one volume in a store: whether a new one may be made, which are deleted, and which is restored.
//!
//! A *small* backup has less than a quarter of the size of the last *good* one of its life and its kind, files or dump. Those of the
//! other kind that follow it count as small, too, and those of its own kind until one has three quarters of that size.
//! All others are good, and so is one that a user has confirmed. Only good backups count for the retention.
//!
//! Dumps with another command than the stored one are a *series* of their own. They may have only a part of the data, or far more,
//! so neither series is a measure for the other, or displaces it.
//!
//! A *doubtful* dump may lack rows, or may not load. It displaces only other doubtful ones.

use std::collections::BTreeSet;

use jiff::civil::Date;

use crate::model::LifeId;
use crate::model::backup::{Retention, empty_start_text, is_far_smaller, is_still_smaller};
use crate::model::text::size;

/// A backup in a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredBackup {
    pub id: String,
    /// RFC 3339, in the time zone of the node that has made it.
    pub time: String,
    pub cluster: String,
    pub life: LifeId,
    pub is_dump: bool,
    pub size_bytes: Option<u64>,
    pub is_confirmed: bool,
    /// Whether a user has made it by hand.
    pub is_extra: bool,
    /// Whether it is a dump that may not bring the data back, and that no user has confirmed.
    pub is_doubtful: bool,
    /// Whether it is a dump by hand, with another command than the stored one.
    pub has_other_command: bool,
    /// Tells the commands of dumps apart.
    pub command_checksum: Option<u32>,
}

/// The backups of one volume, oldest first.
#[derive(Debug, Clone, Default)]
pub struct Catalogue(pub Vec<StoredBackup>);

/// The backup that a restore asks for.
#[derive(Debug, Clone, Copy)]
pub struct Wanted<'a> {
    pub volume: &'a str,
    /// The beginning of an id; empty for the newest backup.
    pub id: &'a str,
    pub cluster: &'a str,
    /// The life that was saved or restored last, if one is known.
    pub life: Option<LifeId>,
    pub is_dump: bool,
}

impl StoredBackup {
    /// Whether this is a dump by hand that may be of another database. Those of a schedule expire, except the last.
    fn differs_in_command(&self, other: &Self) -> bool {
        self.is_extra && self.command_checksum.zip(other.command_checksum).is_some_and(|(own, other)| own != other)
    }

    fn is_in_series_of(&self, other: &Self) -> bool {
        self.life == other.life && self.has_other_command == other.has_other_command
    }

    /// Refuses a backup that nobody has named, if it is of another life than the wanted one. Older agents record no life.
    pub fn check_life(&self, Wanted { volume, id, life, .. }: Wanted<'_>) -> Result<(), String> {
        if !id.is_empty() || self.life == LifeId::ADOPTED || Some(self.life) == life {
            return Ok(());
        }
        Err(format!(
            "the store has no backup of the data that {volume} has had last; `goatctl volume backups {volume}` lists those of \
             other data, and --backup ID restores one"
        ))
    }
}

impl Catalogue {
    /// Refuses the first backup of a life if the volume's name has backups of another one.
    pub fn check_life(&self, volume: &str, life: LifeId) -> Result<(), String> {
        let is_known = self.0.is_empty() || self.0.iter().any(|backup| backup.life == life);
        if is_known { Ok(()) } else { Err(empty_start_text(volume)) }
    }

    /// Whether a dump was made by hand next to the regular backups of its life, and so may have only a part of the data.
    pub fn is_side_dump(&self, backup: &StoredBackup) -> bool {
        backup.has_other_command && self.0.iter().any(|other| other.life == backup.life && !other.has_other_command)
    }

    /// Returns the last good backup before a small one; `None` if the backup is good.
    pub fn larger_before(&self, backup: &StoredBackup) -> Option<&StoredBackup> {
        // The last good backup of files, and the last good dump.
        let mut good: [Option<&StoredBackup>; 2] = [None; 2];
        // The measure of the last backup, if that is small.
        let mut larger: Option<&StoredBackup> = None;
        let mut has_cluster_begun = false;
        for other in self.0.iter().filter(|other| other.is_in_series_of(backup)) {
            let measure = &mut good[usize::from(other.is_dump)];
            has_cluster_begun |= other.cluster == backup.cluster;
            // A rehearsal may go on with less data, which says nothing about that of this cluster.
            let raises_measure = measure.is_none_or(|good| other.size_bytes > good.size_bytes);
            if has_cluster_begun && other.cluster != backup.cluster && !raises_measure {
                continue;
            }
            let has_shrunk = match (other.size_bytes, measure.and_then(|good| good.size_bytes)) {
                (Some(own), Some(earlier)) if larger == *measure => is_still_smaller(own, earlier),
                (Some(own), Some(earlier)) => is_far_smaller(own, earlier),
                _ => false,
            };
            larger = if other.is_confirmed {
                None
            } else if has_shrunk {
                *measure
            } else {
                // The files of a database do not shrink with its dump, so the other kind ends no doubt.
                larger.filter(|larger| larger.is_dump != other.is_dump)
            };
            if other.id == backup.id {
                return larger;
            }
            // A backup of unknown size is no measure for later ones.
            if larger.is_none() && (other.size_bytes.is_some() || other.is_confirmed) {
                *measure = Some(other);
            }
        }
        None
    }

    /// Returns the larger backup of which a user is warned after a new one. A dump with another command ends no such warning.
    pub fn larger_to_report(&self, new: &StoredBackup) -> Option<&StoredBackup> {
        let larger = self.larger_before(new);
        if larger.is_some() || !new.has_other_command {
            return larger;
        }
        self.larger_before(self.0.iter().rfind(|it| it.life == new.life && !it.has_other_command)?)
    }

    /// Returns the backups that the retention deletes after a new one, with the rules of `restic forget`. They are all of its life and
    /// its cluster, and none is from before that cluster has saved another life.
    pub fn expired(&self, new: &StoredBackup, retention: Retention) -> Vec<&StoredBackup> {
        // A small backup displaces none.
        if retention == Retention::default() || self.larger_before(new).is_some() {
            return Vec::new();
        }
        // A load may have put an earlier life only next to the present data, as into a second database.
        let of_cluster = || self.0.iter().rev().filter(|other| other.cluster == new.cluster);
        let since_return = || of_cluster().take_while(|other| other.life == new.life);
        let own = || since_return().filter(|other| other.is_in_series_of(new));
        // Dumps cannot be compared with files, so the last good one of the other kind goes only on a user's word.
        let other_kind = own()
            .find(|other| other.is_dump != new.is_dump && self.larger_before(other).is_none())
            .filter(|_| !new.is_confirmed);
        // The same holds for the last good dump of each other command, since the new one may save only a part of the data.
        let mut commands = BTreeSet::from_iter(new.command_checksum);
        let is_measure =
            |other: &&StoredBackup| !new.is_confirmed && !other.is_doubtful && self.larger_before(other).is_none();
        let is_of_further_command =
            |other: &&StoredBackup| other.command_checksum.is_some_and(|sum| commands.insert(sum));
        let of_other_commands = own().filter(|_| new.is_dump).filter(is_measure).filter(is_of_further_command);
        let spared = Vec::from_iter(of_other_commands.chain(other_kind));
        let mut rules = RETAINED_SETS.map(|contains| (contains, Rule::all(retention)));
        let mut expired = Vec::new();
        // Small backups stay as long as an older good one does.
        let mut newer_small = Vec::new();
        for backup in own().filter(|other| !other.differs_in_command(new)) {
            if self.larger_before(backup).is_some() {
                newer_small.push(backup);
                continue;
            }
            let applying = rules.iter_mut().filter(|(contains, _)| contains(backup)).flat_map(|(_, rules)| rules);
            let keeping_rules = applying.map(|rule| rule.keeps(backup)).filter(|keeps| *keeps).count();
            // The new backup may be listed as an old one, if its node has a wrong clock.
            if keeping_rules > 0 || backup.id == new.id {
                newer_small.clear();
            } else {
                expired.push(backup);
            }
        }
        expired.extend(newer_small);
        expired.retain(|backup| !spared.contains(backup));
        while let Some(needed) = self.missing_link(&expired) {
            expired.retain(|backup| backup.id != needed.id);
        }
        expired
    }

    /// Returns an expired backup without which a good one would count as small: it has the user's confirmation, or a size in between.
    fn missing_link(&self, expired: &[&StoredBackup]) -> Option<&StoredBackup> {
        let gone: BTreeSet<&str> = expired.iter().map(|backup| backup.id.as_str()).collect();
        let is_gone = |backup: &StoredBackup| gone.contains(backup.id.as_str());
        let rest_with = |link: Option<&StoredBackup>| {
            Self(self.0.iter().filter(|other| !is_gone(other) || Some(*other) == link).cloned().collect())
        };
        let rest = rest_with(None);
        let demoted =
            self.0.iter().position(|it| rest.larger_before(it).is_some() && self.larger_before(it).is_none())?;
        self.0[..demoted].iter().rfind(|link| is_gone(link) && rest_with(Some(link)).larger_before(link).is_none())
    }

    /// Returns the last backup of another cluster that has gone on saving the same life after this backup's cluster had begun.
    fn rival_of(&self, backup: &StoredBackup) -> Option<&StoredBackup> {
        let of_life = || self.0.iter().filter(|other| other.life == backup.life);
        let since_first = of_life().skip_while(|other| other.cluster != backup.cluster);
        since_first.filter(|other| other.cluster != backup.cluster).last()
    }

    /// Returns the later backups of other lives that a restore passes over. None, if a user has named the backup.
    fn skipped(&self, chosen: &StoredBackup, wanted: Wanted<'_>) -> impl Iterator<Item = &StoredBackup> {
        let is_named = !wanted.id.is_empty();
        let later = self.0.iter().skip_while(|other| other.id != chosen.id);
        later.filter(move |other| !is_named && other.life != chosen.life)
    }

    /// Refuses a backup that nobody has named, if the volume's present life has a later one. Recovered managers may not know that.
    pub fn check_is_not_superseded(
        &self,
        chosen: &StoredBackup,
        present: LifeId,
        wanted: Wanted<'_>,
    ) -> Result<(), String> {
        let later = self.skipped(chosen, wanted).filter(|other| other.life == present).last();
        let Some(later) = later else { return Ok(()) };
        Err(format!(
            "the present data of {0} has the backup {1:.8}, which is newer than {2:.8} of its earlier data; choose one with --backup, \
             or keep the data with `goatctl volume backup {0} --confirm`",
            wanted.volume, later.id, chosen.id
        ))
    }

    /// Refuses a backup that nobody has named, if a cluster has gone on with other data since. The wanted life may be that of an old
    /// disk or of an old snapshot. Agents without lives also save a volume that has started empty.
    pub fn check_skips_no_later_life(&self, chosen: &StoredBackup, wanted: Wanted<'_>) -> Result<(), String> {
        let is_continuation = |other: &&StoredBackup| {
            other.life != LifeId::ADOPTED && [&chosen.cluster, wanted.cluster].contains(&&*other.cluster)
        };
        let Some(later) = self.skipped(chosen, wanted).filter(is_continuation).last() else { return Ok(()) };
        Err(format!(
            "the last known data of {} has the backup {:.8} of {:.16}, but {:.8} of {:.16} is newer, and has other data; choose one \
             with --backup",
            wanted.volume, chosen.id, chosen.time, later.id, later.time
        ))
    }

    /// Returns the warning about the restore of a doubtful dump, which names the last sound one.
    pub fn doubt_about(&self, chosen: &StoredBackup) -> Option<String> {
        if !chosen.is_doubtful {
            return None;
        }
        let is_sound = |it: &&StoredBackup| it.is_dump && !it.is_doubtful && self.larger_before(it).is_none();
        let sound = self.0.iter().filter(|it| it.is_in_series_of(chosen)).rfind(is_sound);
        let other_way = sound.map(|it| format!("; `--backup {:.8}` restores the last one without that doubt", it.id));
        Some(format!(
            "the dump {:.8} was saved with a warning that it may not bring all data back, so check the data{}",
            chosen.id,
            other_way.unwrap_or_default()
        ))
    }

    /// Returns what a user should know about a backup that [`Self::choose`] has chosen among others.
    pub fn remark_on(&self, chosen: &StoredBackup, wanted: Wanted<'_>) -> Option<String> {
        let newest = self.0.last().filter(|_| wanted.id.is_empty())?;
        if newest.id != chosen.id {
            return Some(format!(
                "the store has a newer backup of another cluster, life or method, which `--backup {:.8}` restores",
                newest.id
            ));
        }
        let previous = self.0.iter().rfind(|it| it.id != chosen.id && it.is_dump && it.is_in_series_of(chosen));
        let previous = previous.map(|it| self.larger_before(it).unwrap_or(it));
        if let Some(previous) = previous.filter(|it| it.cluster == chosen.cluster && it.differs_in_command(chosen)) {
            return Some(format!(
                "the dump {:.8} was made with another command than the one before; if it is of the wrong database, restore \
                 `--backup {:.8}`",
                chosen.id, previous.id
            ));
        }
        let other = self
            .0
            .iter()
            .rfind(|other| other.cluster != chosen.cluster)
            .filter(|_| chosen.cluster != wanted.cluster)?;
        // A backup that is named is restored whatever its size.
        let other = self.larger_before(other).unwrap_or(other);
        Some(format!(
            "several clusters have saved {} in this store; if the last one was a rehearsal, restore `--backup {:.8}` of {:.16}",
            wanted.volume, other.id, other.time
        ))
    }

    /// Returns the named backup, or the newest one. Those of other lives and other clusters count only if there is no better one.
    pub fn choose(&self, wanted: Wanted<'_>) -> Result<&StoredBackup, String> {
        let Wanted { volume, id, .. } = wanted;
        let mut backups: Vec<&StoredBackup> = self.0.iter().filter(|backup| backup.id.starts_with(id)).collect();
        if backups.len() > 1 && !id.is_empty() {
            return Err(format!("{} backups begin with {id}; use more digits", backups.len()));
        }
        // The sort is stable, so the newest backup stays last among equally suitable ones.
        backups.sort_by_key(|backup| {
            // A load skips newer backups of files. A restore skips no newer dump, since it would silently restore older data.
            let is_wanted_dump = wanted.is_dump && backup.is_dump;
            (Some(backup.life) == wanted.life, backup.cluster == wanted.cluster, is_wanted_dump)
        });
        let Some(backup) = backups.pop() else {
            let what = if id.is_empty() { "backup".to_owned() } else { format!("backup {id}") };
            return Err(format!("the store has no {what} of {volume}; see `goatctl volume backups {volume}`"));
        };
        if let Some(rival) = self.rival_of(backup).filter(|_| id.is_empty() && backup.cluster != wanted.cluster) {
            return Err(format!(
                "two other clusters have saved {volume} in the same days, and one may be a rehearsal; their last backups are {:.8} \
                 of {:.16} and {:.8} of {:.16}; choose one with --backup",
                backup.id, backup.time, rival.id, rival.time
            ));
        }
        // Next to backups of files, a load can mean no other series. One that was made by hand ends no series of dumps.
        let last_regular =
            self.0.iter().rfind(|it| it.life == backup.life && !it.has_other_command && (it.is_dump || !it.is_extra));
        let is_only_choice = wanted.is_dump && last_regular.is_none_or(|it| !it.is_dump);
        if backup.has_other_command && id.is_empty() && !is_only_choice {
            let regular = backups
                .iter()
                .rfind(|it| it.life == backup.life && !it.has_other_command && self.larger_before(it).is_none());
            let hint = regular.map(|it| format!("; `--backup {:.8}` restores the last regular one", it.id));
            return Err(format!(
                "the newest dump, {:.8}, was made by hand with another command; choose one with --backup{}",
                backup.id,
                hint.unwrap_or_default()
            ));
        }
        if let Some(larger) = self.larger_before(backup).filter(|_| id.is_empty()) {
            return Err(format!(
                "the newest backup, {:.8}, {}; choose one with --backup",
                backup.id,
                shrinkage(backup, larger)
            ));
        }
        match (backup.is_dump, wanted.is_dump) {
            (true, true) | (false, false) => Ok(backup),
            (false, true) => Err(format!("the backup {:.8} has files, not a dump; omit --load", backup.id)),
            (true, false) => Err(format!(
                "the backup {:.8} is a dump; deploy its service, and pass it to a task with --load COMMAND, or choose another with --backup",
                backup.id
            )),
        }
    }
}

/// Says why a backup is small next to the last good one. Dumps and files have no common measure.
fn shrinkage(small: &StoredBackup, good: &StoredBackup) -> String {
    let [own, earlier] = [small, good].map(|it| size(it.size_bytes.unwrap_or(0)));
    match small.is_dump == good.is_dump {
        true => format!("has only {own}, and {:.8} has {earlier}", good.id),
        false => format!("follows one that is far smaller than {:.8}, so it may lack the same data", good.id),
    }
}

/// The sets of backups to which the retention applies, each on its own. A backup stays if one set keeps it. So a doubtful dump takes
/// the place of no sound one, and an extra backup, which users make when they suspect their data, that of no scheduled one.
const RETAINED_SETS: [fn(&StoredBackup) -> bool; 4] = [
    |_| true,
    |backup| !backup.is_extra,
    |backup| !backup.is_doubtful,
    |backup| !backup.is_extra && !backup.is_doubtful,
];

/// The year, and the number of a day, a week or a month in it.
type Period = (i16, i16);

/// One number of a [`Retention`]: it keeps the newest backup in each of that many periods that have any.
struct Rule {
    left: u32,
    /// `None` if each backup counts.
    period_of: Option<fn(Date) -> Period>,
    last: Option<Period>,
}

impl Rule {
    fn all(Retention { last, daily, weekly, monthly }: Retention) -> [Self; 4] {
        let rule = |left, period_of: Option<fn(Date) -> Period>| Self { left, period_of, last: None };
        [
            rule(last, None),
            rule(daily, Some(|date| (date.year(), date.day_of_year()))),
            rule(weekly, Some(|date| (date.iso_week_date().year(), date.iso_week_date().week().into()))),
            rule(monthly, Some(|date| (date.year(), date.month().into()))),
        ]
    }

    /// Must get the backups newest first.
    fn keeps(&mut self, backup: &StoredBackup) -> bool {
        // A backup whose time cannot be read is never deleted.
        let Some(date) = backup.time.get(..10).and_then(|text| text.parse::<Date>().ok()) else { return true };
        let period = self.period_of.map(|period_of| period_of(date));
        if self.left == 0 || (period.is_some() && period == self.last) {
            return false;
        }
        self.left -= 1;
        self.last = period;
        true
    }
}
