//! Kills the process or cuts the power while plain files are encrypted.

use std::{
    io::{self, Read},
    path::{Path, PathBuf},
    sync::{Arc, atomic::AtomicBool},
};

use journal::{
    Files, Sequential,
    encryption::{self, Cipher},
};

use super::{
    disk::{Disk, End, Mount},
    files::SimFiles,
    fuse::Fuse,
    runtime::{below, percent, seed},
};

const FOLDER: &str = "simulated/log";

/// The files as a new process sees them.
fn start(disk: &Arc<Disk>) -> Arc<dyn Files> {
    Arc::new(SimFiles::new(Mount::new(
        disk.clone(),
        Arc::new(AtomicBool::new(true)),
    )))
}

fn read(files: &dyn Files, path: &Path) -> Vec<u8> {
    let mut content = Vec::new();
    Sequential::new(files.open(path).unwrap())
        .read_to_end(&mut content)
        .unwrap();
    content
}

fn rewrite_all(files: &dyn Files, cipher: &Cipher) -> io::Result<()> {
    files
        .list(Path::new(FOLDER))?
        .iter()
        .try_for_each(|path| encryption::rewrite(files, cipher, path))
}

#[test]
fn a_rewrite_survives_a_crash_at_any_point_and_leaves_no_plain_file() {
    let cipher = Cipher::new(&[7; 32]);
    let content = b"a secret".repeat(2_500);
    let paths: Vec<PathBuf> = (0..3)
        .map(|number| Path::new(FOLDER).join(format!("{number}.log")))
        .collect();
    let mut crashes = 0;
    for number in 0..100 {
        seed(number);
        let disk = Arc::<Disk>::default();
        let files = start(&disk);
        for path in &paths {
            let file = files.create(path).unwrap();
            file.write_at(&content, 0)
                .and_then(|()| file.sync())
                .unwrap();
        }
        files.sync_folder(Path::new(FOLDER)).unwrap();
        disk.set_fuse(Fuse::Operation(1 + below(22)));
        while rewrite_all(&*start(&disk), &cipher).is_err() {
            crashes += 1;
            disk.lose(if percent(60) { End::Power } else { End::Kill });
            disk.set_fuse(Fuse::Operation(1 + below(30)));
        }
        disk.lose(End::Power);

        let files = start(&disk);
        let decrypted = encryption::layer(files.clone(), Some(cipher.clone()));
        assert_eq!(
            files.list(Path::new(FOLDER)).unwrap().len(),
            paths.len(),
            "seed {number}"
        );

        for path in &paths {
            assert!(
                !String::from_utf8_lossy(&read(&*files, path)).contains("a secret"),
                "seed {number}"
            );
            assert!(read(&*decrypted, path) == content, "seed {number}");
        }
    }
    assert!(crashes > 50, "{crashes}");
}
