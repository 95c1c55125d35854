"""A state directory that can be deleted, damaged, made read-only or full, and cut off from power, for the witness."""

import contextlib
import os
import pathlib
import shutil
import subprocess
import sys

# The variable is set in a mount namespace that belongs to this program.
OWN_MOUNTS = "WITNESS_OWN_MOUNTS"


def enter_mount_namespace() -> None:
    """Runs this program again in a mount namespace of its own, if it is root and may create one."""
    if os.geteuid() == 0 and OWN_MOUNTS not in os.environ and subprocess.run(["unshare", "--mount", "true"], check=False).returncode == 0:
        os.execvpe("unshare", ["unshare", "--mount", sys.executable, *sys.argv], {**os.environ, OWN_MOUNTS: "1"})


class Disk:
    """The directory `state` of the tree `t`. Its run state is never affected, because that is in memory on a real host."""

    def __init__(self, directory: pathlib.Path, may_fill: bool) -> None:
        self.directory = directory
        self.state = directory / "state"
        self.run = self.state / "t" / "run"
        self.can_mount = OWN_MOUNTS in os.environ
        self.is_small = may_fill and self.can_mount and os.path.exists("/dev/loop-control")
        self.is_blocked = False

        if self.is_small:
            self.shell("truncate -s 8M image && mkfs.ext4 -q -m 0 image && mkdir state && mount -o loop image state")
        self.run.mkdir(mode=0o700, parents=True)
        if self.can_mount:
            self.shell("mkdir -m 700 run && mount --bind run state/t/run")

    def shell(self, script: str) -> None:
        subprocess.run(script, shell=True, cwd=self.directory, check=True)

    def paths(self) -> list[pathlib.Path]:
        """Returns the files and directories that must survive a reboot, each directory before its contents."""
        found = []
        for parent, directories, files in os.walk(self.state):
            directories[:] = [name for name in directories if name not in ("run", "lost+found")]
            found += [pathlib.Path(parent, name) for name in directories + files if name != "filler"]
        return found

    def stored_files(self) -> list[pathlib.Path]:
        return sorted(path for path in self.paths() if path.suffix == ".json")

    def delete(self) -> None:
        for path in reversed(self.paths()):
            # woodward may be writing, and the directory of the run state stays.
            with contextlib.suppress(OSError):
                path.rmdir() if path.is_dir() else path.unlink()

    def block(self) -> str:
        """Makes all writes fail in the most realistic way that is available, and returns its description."""
        self.is_blocked = True
        if self.is_small:
            # Writing out the data frees blocks that were reserved for it.
            self.shell("for _ in 1 2 3; do dd if=/dev/zero bs=1k >>state/filler 2>/dev/null; sync -f state; done")
            return "full"

        if self.can_mount:
            # A mount with open files cannot become read-only, so a new mount is prepared where woodward opens none.
            self.shell("mkdir prepared && mount --rbind state prepared && mount -o remount,bind,ro prepared")
            self.shell("mount --move prepared state && rmdir prepared")
            return "read-only"

        self.set_directory_mode(0o500)
        return "unwritable"

    def unblock(self) -> None:
        if not self.is_blocked:
            return

        self.is_blocked = False
        if self.is_small:
            self.shell("rm state/filler && sync -f state")
        elif self.can_mount:
            self.shell("mount -o remount,bind,rw state")
        else:
            self.set_directory_mode(0o700)

    def set_directory_mode(self, mode: int) -> None:
        for path in [self.state, *filter(pathlib.Path.is_dir, self.paths())]:
            path.chmod(mode)

    def contents(self) -> dict[pathlib.Path, bytes]:
        """Returns what a power cut at this moment would leave."""
        found = {}
        for path in self.paths():
            with contextlib.suppress(FileNotFoundError, IsADirectoryError):
                found[path] = path.read_bytes()
        return found

    def reboot(self, contents: dict[pathlib.Path, bytes] | None) -> None:
        """Empties the run state of a woodward that has exited. With `contents`, it also undoes all writes since then."""
        self.unblock()
        for path in self.run.iterdir():
            shutil.rmtree(path) if path.is_dir() and not path.is_symlink() else path.unlink()

        if contents is not None:
            self.delete()
            for path, content in contents.items():
                path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
                path.write_bytes(content)

    def close(self) -> None:
        self.unblock()
        if self.can_mount:
            self.shell("for path in state state/t/run state; do umount --lazy $path 2>/dev/null; done; true")
