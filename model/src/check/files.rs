//! Checks the objects that name files.

use std::collections::{BTreeMap, BTreeSet};

use super::Violations;
use crate::{
    Change, Config, Kind, Name, Op,
    files::{Digest, FileList, PolicyFiles, SITE_LISTS_BYTES_MAX, Site},
    private_keys,
};

/// The maximum number of changed assets that an error names.
const ASSETS_SHOWN_MAX: usize = 3;

/// Checks that an object names its files by a digest. Returns that digest if the owner has it.
pub(super) fn check_source(
    config: &Config,
    name: &Name,
    (has_from, digest): (bool, Option<Digest>),
    violations: &mut Violations,
) -> Option<Digest> {
    if has_from {
        violations.add(
            "from",
            "names a path, which a node never reads: send the document with `gwctl apply`",
        );
    } else if digest.is_none() {
        violations.add("", "has no files: set from");
    }
    digest.filter(|digest| config.contents.has(&config.holder_of(name), *digest))
}

pub(super) fn check_policy_files(
    config: &Config,
    kind: Kind,
    name: &Name,
    files: &PolicyFiles,
    violations: &mut Violations,
) {
    if kind == Kind::RuleSet && files.skip_unsupported {
        violations.add("skip_unsupported", "is only for schemas: delete it");
    }
    let source = (files.from.is_some(), files.digest);
    if files.packed.is_some() || check_source(config, name, source, violations).is_none() {
        return;
    }

    // The data plane reports files that can't be read.
    if let Ok(texts) = config.read_texts(name, files) {
        if texts.is_empty() {
            violations.add("", "has no files");
        }
        let checked = private_keys::check_files(kind, &texts);
        violations.report("", checked.map_err(|error| error.to_string()));
    }
}

/// Checks a site of `after`, also against the versions that it had `before`.
pub(super) fn check_site(
    [before, after]: [&Config; 2],
    name: &Name,
    site: &Site,
    violations: &mut Violations,
) {
    for (field, path) in [("fallback", &site.fallback), ("assets", &site.assets)] {
        if let Some(path) = path.as_ref().filter(|path| !path.starts_with('/')) {
            violations.add(field, format!("must begin with a slash: write /{path}"));
        }
    }
    // Without `assets`, `keep: 0s` still withdraws the assets of earlier releases.
    if site.keep.is_some_and(|keep| !keep.is_zero()) && site.assets.is_none() {
        violations.add(
            "keep",
            "has no effect without assets: set assets, or delete it",
        );
    }
    if site.staging.as_ref() == Some(name) {
        violations.add("staging", "names this site: name another one, or delete it");
    }

    let source = (site.from.is_some(), site.digest);
    let Some(digest) = check_source(after, name, source, violations) else {
        return;
    };
    let list = match after.contents.read_list(&after.holder_of(name), digest) {
        Ok(list) => list,
        Err(error) => return violations.add("digest", error.to_string()),
    };

    if list.files().is_empty() {
        violations.add("", "has no files");
    }
    if let Some(path) = site
        .fallback
        .as_ref()
        .and_then(|path| path.strip_prefix('/'))
        && !list.files().contains_key(path)
    {
        violations.add("fallback", format!("the site has no file /{path}"));
    }
    if let Some(assets) = &site.assets {
        check_assets(before, name, assets, &list, violations);
    }
}

/// Browsers never ask again for an asset, so they would combine its old contents with a new page.
fn check_assets(
    before: &Config,
    name: &Name,
    assets: &str,
    list: &FileList,
    violations: &mut Violations,
) {
    if list.below(assets).next().is_none() {
        return violations.add("assets", format!("the site has no file below {assets}"));
    }
    // A browser would never see a release of such a page.
    let mut paths = list.below(assets).map(|(path, _)| path);
    if paths.any(|path| path == "index.html") {
        return violations.add(
            "assets",
            "includes /index.html, which browsers would then cache for a year: name the folder \
             whose files have a hash in their names",
        );
    }

    let current = before.sites.get(name).and_then(|site| {
        let Site { digest, assets, .. } = &*site.spec;
        Some(((*digest)?, assets.as_deref()?))
    });
    let earlier = before.contents.earlier_of(name);
    let earlier = earlier.map(|(digest, version)| (digest, version.assets.as_str()));

    let holder = before.holder_of(name);
    for (digest, old_assets) in current.into_iter().chain(earlier) {
        let Ok(old) = before.contents.read_list(&holder, digest) else {
            continue;
        };
        let old_files = BTreeMap::from_iter(old.below(old_assets));
        let changed: Vec<String> = list
            .below(assets)
            .filter(|(path, file)| old_files.get(path).is_some_and(|old| old != file))
            .map(|(path, _)| format!("/{path}"))
            .take(ASSETS_SHOWN_MAX)
            .collect();
        if !changed.is_empty() {
            let message = format!(
                "the release changes the contents of {}, but browsers cache each file below \
                 {assets} for a year: give the file a new name, or move it out of that folder. To \
                 withdraw it, release the site without it and with keep: 0s",
                changed.join(", ")
            );
            return violations.add("assets", message);
        }
    }
}

/// Limits the memory for the lists of files of each owner whose sites a change writes.
pub(super) fn check_site_lists(after: &Config, change: &Change, violations: &mut Violations) {
    let mut checked = BTreeSet::new();
    for name in change.put_names(Kind::Site) {
        let holder = after.holder_of(name);
        if checked.insert(holder.clone()) && after.site_lists_bytes(&holder) > SITE_LISTS_BYTES_MAX
        {
            violations.set_object(Kind::Site, name);
            violations.add(
                "",
                format!(
                    "does not fit: the sites of {holder} may need {} MiB of memory to list their \
                     files, with those of their earlier releases. That is about a million files \
                     with short paths. Delete a site",
                    SITE_LISTS_BYTES_MAX >> 20
                ),
            );
        }
    }
}

/// Reports the objects that name a version which their owner does not have.
pub(super) fn check_versions(after: &Config, change: &Change, violations: &mut Violations) {
    for op in change.ops.iter().filter(|op| after.lacks_files_of(op)) {
        let Op::Put { kind, name, .. } = op else {
            continue;
        };
        let command = kind.singular().replace('_', "-");
        violations.set_object(*kind, name);
        violations.add(
            "digest",
            format!(
                "the cluster has no files with this digest. It keeps replaced files for at most \
                 14 days. Upload them again with `from`. If another cluster has them, `gwctl \
                 {command} get {name} --to FOLDER` writes them"
            ),
        );
    }
}
