//! Downloads Debian packages and unpacks them into `target/tools/debian`, without installing them.
//!
//! apt runs with package lists of its own, so it needs no root. It still knows which packages the
//! system has, so only the missing dependencies are downloaded.

use std::{path::PathBuf, sync::Once};

use anyhow::{Context, Result, ensure};
use xshell::{Cmd, Shell, cmd};

use super::{announce, is_in_path, prepend, tools_dir};

/// Returns the directory into which packages are unpacked, instead of `/`.
fn root() -> PathBuf {
    tools_dir().join("debian")
}

/// Tells the unpacked programs where their libraries, modules and fonts are.
pub(super) fn set_environment(sh: &Shell) -> Result<()> {
    let root = root();
    let multiarch = format!("{}-linux-gnu", std::env::consts::ARCH);
    let libraries = root.join("usr/lib").join(&multiarch);
    let folders = [
        libraries.clone(),
        root.join("lib").join(&multiarch),
        libraries.join("pulseaudio"),
    ];
    prepend(sh, "LD_LIBRARY_PATH", &folders)?;
    sh.set_var("RSYSLOG_MODDIR", libraries.join("rsyslog/"));
    sh.set_var("PHALANX_NGINX_MODULES", root.join("usr/lib/nginx/modules"));
    sh.set_var("LUA_PATH", root.join("usr/share/lua/5.1/?.lua;;"));
    sh.set_var("LUA_CPATH", libraries.join("lua/5.1/?.so;;"));
    sh.set_var("VALGRIND_LIB", root.join("usr/libexec/valgrind"));
    configure_fonts(sh)
}

/// Makes fontconfig find the unpacked fonts, besides the fonts of the system.
fn configure_fonts(sh: &Shell) -> Result<()> {
    let fonts = tools_dir().join("fonts.conf");
    let unpacked = root().join("usr/share/fonts");
    let cache = tools_dir().join("font-cache");
    let folders = format!(
        "<dir>/usr/share/fonts</dir><dir>{}</dir>",
        unpacked.display()
    );
    let config = format!(
        "<fontconfig>{folders}<cachedir>{}</cachedir></fontconfig>",
        cache.display()
    );

    sh.write_file(&fonts, config)?;
    sh.set_var("FONTCONFIG_FILE", fonts);
    Ok(())
}

/// Returns the absolute path of an unpacked file, such as `usr/bin/wrk`.
pub(super) fn find(path: &str) -> Result<PathBuf> {
    // Some packages of Debian 12 have `bin` in place of `usr/bin`.
    let candidates = [path, path.trim_start_matches("usr/")].map(|path| root().join(path));
    candidates
        .into_iter()
        .find(|path| path.exists())
        .with_context(|| {
            format!(
                "the Debian packages have no {path}: delete {}, and try again",
                tools_dir().display()
            )
        })
}

/// Unpacks these packages, and their dependencies that the system lacks.
pub(super) fn unpack(sh: &Shell, packages: &[&str]) -> Result<()> {
    if packages.iter().all(|package| stamp(package).exists()) {
        return Ok(());
    }

    let plan = apt(sh, packages)?
        .args(["install", "--simulate", "--no-install-recommends"])
        .args(packages)
        .read()?;
    let dependencies =
        new_packages(&plan).filter(|name| !packages.contains(name) && !stamp(name).exists());
    download(sh, packages, &dependencies.collect::<Vec<_>>())
}

/// Unpacks a package without its dependencies.
pub(super) fn unpack_data(sh: &Shell, package: &str) -> Result<()> {
    if stamp(package).exists() {
        Ok(())
    } else {
        download(sh, &[package], &[])
    }
}

/// Returns the path of the file that marks a package as unpacked.
fn stamp(package: &str) -> PathBuf {
    root().join("unpacked").join(package)
}

fn download(sh: &Shell, packages: &[&str], dependencies: &[&str]) -> Result<()> {
    let more = if dependencies.is_empty() {
        ""
    } else {
        " (with dependencies)"
    };
    announce(&(packages.join(", ") + more), "Debian");

    let root = root();
    let downloads = tools_dir().join("apt/downloads");
    sh.remove_path(&downloads)?;
    let _inside = sh.push_dir(sh.create_dir(&downloads)?);
    apt(sh, packages)?
        .args(["download", "-qq"])
        .args(packages)
        .args(dependencies)
        .run()?;

    for archive in sh.read_dir(&downloads)? {
        cmd!(sh, "dpkg-deb --extract {archive} {root}")
            .quiet()
            .run()?;
    }
    for package in dependencies.iter().chain(packages) {
        sh.write_file(stamp(package), "")?;
    }
    Ok(sh.remove_path(&downloads)?)
}

/// Returns an `apt-get` command. The first call downloads the package lists. `packages` are for the
/// error message.
fn apt<'a>(sh: &'a Shell, packages: &[&str]) -> Result<Cmd<'a>> {
    static UPDATE: Once = Once::new();
    let packages = packages.join(", ");
    ensure!(
        is_in_path(sh, "apt-get"),
        "it comes from the Debian packages {packages}, but there is no apt-get"
    );

    let state = tools_dir().join("apt");
    sh.create_dir(state.join("lists/partial"))?;
    let options = [
        format!("Dir::State::Lists={}", state.join("lists").display()),
        format!("Dir::Cache={}", state.display()),
        // Container images disable this cache. Without it, each call would parse the lists again.
        "Dir::Cache::pkgcache=pkgcache.bin".to_owned(),
        "Debug::NoLocking=true".to_owned(),
        "Acquire::Languages=none".to_owned(),
        // As root, apt would switch to the user `_apt`, which can't write here.
        "APT::Sandbox::User=root".to_owned(),
    ];
    let options: &Vec<&str> = &options.iter().flat_map(|option| ["-o", option]).collect();
    let apt = || cmd!(sh, "apt-get {options...}").env("LC_ALL", "C").quiet();

    // Ignore errors, which may concern an unrelated repository. A missing list fails later.
    UPDATE.call_once(|| {
        let _ = apt().args(["update", "-qq"]).run();
    });
    Ok(apt())
}

/// Returns the packages that a simulated `apt-get install` would add. Upgrades are left out: a
/// newer libc in `LD_LIBRARY_PATH` would not fit the system's loader.
fn new_packages(plan: &str) -> impl Iterator<Item = &str> {
    let installs = plan
        .lines()
        .filter_map(|line| line.strip_prefix("Inst ")?.split_once(' '));
    // For an upgrade, the installed version comes first, in square brackets.
    installs
        .filter(|(_, versions)| versions.starts_with('('))
        .map(|(name, _)| name)
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_new_packages_are_unpacked() {
        let plan = "The following NEW packages will be installed:\n  wrk\n\
                    Inst libc6 [2.36-9+deb12u10] (2.36-9+deb12u13 Debian:12.12/oldstable [amd64])\n\
                    Inst wrk (4.1.0-3+b2 Debian:12.12/oldstable [amd64]) []\n\
                    Conf wrk (4.1.0-3+b2 Debian:12.12/oldstable [amd64])\n";
        assert_eq!(super::new_packages(plan).collect::<Vec<_>>(), ["wrk"]);
    }
}
