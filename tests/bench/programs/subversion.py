"""Subversion, which uses WebDAV, on Apache."""
import os
import random
import uuid

from harness.processes import check, free_port, run, temporary_file, temporary_path

from . import DEBIAN, Endpoint, Operation, start_server

MODULE_FOLDER = DEBIAN / "usr/lib/apache2/modules"
MODULES = "mpm_event", "authz_core", "dav", "dav_svn"


def start():
    endpoint, repository = Endpoint(free_port()), temporary_path("repository")
    run("svnadmin", "create", repository)
    modules = "\n".join(f'LoadModule {name}_module "{MODULE_FOLDER}/mod_{name}.so"' for name in MODULES)
    config = temporary_file("apache.conf", f"""{modules}
        ServerName localhost
        Listen {endpoint.address}
        PidFile apache.pid
        ErrorLog apache.stderr
        <Location /svn>
          DAV svn
          SVNPath "{repository}"
        </Location>""")
    # As root, Apache would switch to a user that can't read the repository.
    prefix = ("unshare", "--user") if os.geteuid() == 0 else ()
    start_server(endpoint.port, *prefix, "apache2", "-X", "-d", config.parent, "-f", config)
    return endpoint


def svn(*arguments):
    return run("svn", "--non-interactive", "--config-dir", temporary_path("svn"), *arguments).stdout


def import_project(endpoint):
    """Returns the URL of the new project."""
    folder, url = temporary_path("project"), f"{endpoint.url}/svn/{uuid.uuid4()}"
    folder.mkdir()
    (folder / "notes 100%.txt").write_text("hello\n")
    (folder / "photo.jpg").write_bytes(random.randbytes(300_000))
    svn("import", "-m", "Add the project", folder, url)
    return url


def check_out_and_commit(endpoint):
    url, folder = import_project(endpoint), temporary_path("checkout")
    svn("checkout", url, folder)
    (folder / "notes 100%.txt").write_text("hello again\n")
    svn("commit", "-m", "Change the notes", folder)
    check("Change the notes" in svn("log", url), "the log lacks the commit")


def copy_and_delete(endpoint):
    url = import_project(endpoint)
    svn("copy", "-m", "Add a branch", url, f"{url}-branch")
    check("photo.jpg" in svn("list", f"{url}-branch"), "the branch lacks a file")
    svn("delete", "-m", "Delete the branch", f"{url}-branch")


OPERATIONS = [
    Operation("import", import_project),
    Operation("checkout, commit and log", check_out_and_commit),
    Operation("copy, list and delete", copy_and_delete),
]
