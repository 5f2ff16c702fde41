"""Stand-in for the container runtime: a program as PID 1 of its own namespaces and root folder."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

from .api import Json

PROGRAMS = "/usr/local/bin"


@dataclass(frozen=True)
class Image:
    programs: Path
    env: dict[str, str]
    command: list[str]
    crashes_after_ready: float | None = None

    @staticmethod
    def build(folder: Path, dockerfile: Path, programs: dict[str, Path]) -> "Image":
        """Takes ENV and CMD from the Dockerfile, and copies programs that are already compiled."""
        folder.mkdir(parents=True)
        for name, program in programs.items():
            shutil.copy(program, folder / name)
        env = {"PATH": PROGRAMS, "HOME": "/home/nonroot"}
        command = []
        for line in dockerfile.read_text().splitlines():
            instruction, _, rest = line.partition(" ")
            if instruction == "ENV":
                env.update(pair.partition("=")[::2] for pair in rest.split())
            elif instruction == "CMD":
                command = json.loads(rest)
        return Image(folder, env, command)


@dataclass(frozen=True)
class Mount:
    source: Path
    target: str
    is_read_only: bool = True


@dataclass(frozen=True)
class Sandbox:
    """What the containers of one pod share."""

    root: Path
    network: str
    hostname: str
    mounts: list[Mount]
    user: int
    group: int


class Container:
    def __init__(
        self, sandbox: Sandbox, image: Image, spec: Json, env: dict[str, str], log: Path
    ) -> None:
        self._sandbox = sandbox
        self._env = {**image.env, "HOSTNAME": sandbox.hostname, **env}
        program, *arguments = spec.get("command", image.command) + spec.get("args", [])
        script = 'hostname "$0" && mount --all --fstab "$1" && shift && exec "$@"'
        command = [
            *("nsenter", f"--net=/run/netns/{sandbox.network}"),
            *("unshare", "--mount", "--uts", "--pid", "--fork", "--kill-child"),
            *("sh", "-c", script, sandbox.hostname, str(_write_fstab(sandbox, image))),
            *("env", "-i", *(f"{name}={value}" for name, value in self._env.items())),
            *(_host_program("unshare"), f"--root={sandbox.root}", *self._credentials()),
            *(f"{PROGRAMS}/{program}", *arguments),
        ]
        with open(f"{log}.out", "w") as out, open(f"{log}.err", "w") as err:
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=out, stderr=err
            )
        self.started = time.monotonic()

    def exit_code(self) -> int | None:
        return self._process.poll()

    def signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.kill(self._first_process(), number)

    def kill(self) -> None:
        # Killing `unshare` would leave the program running, because it has changed its user.
        while self.exit_code() is None:
            self.signal(signal.SIGKILL)
            time.sleep(0.05)

    def execute(self, words: list[str], timeout: float) -> subprocess.CompletedProcess[str]:
        """Does what `kubectl exec` does, which needs a real kubelet."""
        command = [
            *(_host_program("nsenter"), f"--target={self._first_process()}"),
            *("--mount", "--uts", "--pid", "--net", "--root", "--wd", *self._credentials()),
            *words,
        ]
        return subprocess.run(
            command, env=self._env, timeout=timeout, text=True, capture_output=True, check=False
        )

    def _credentials(self) -> list[str]:
        return [f"--setuid={self._sandbox.user}", f"--setgid={self._sandbox.group}"]

    def _first_process(self) -> int:
        pid = self._process.pid
        with contextlib.suppress(FileNotFoundError, ValueError):
            return int(Path(f"/proc/{pid}/task/{pid}/children").read_text())
        raise ProcessLookupError(f"{self._sandbox.hostname} has no process")


def _host_program(name: str) -> str:
    return shutil.which(name) or name


def _write_fstab(sandbox: Sandbox, image: Image) -> Path:
    """Creates the mount points. The root is always read-only, which the manifests ask for."""
    libraries = [Mount(Path(it), it) for it in ("/lib", "/lib64") if Path(it).exists()]
    devices = [Mount(Path(it), it, is_read_only=False) for it in ("/dev/null", "/dev/urandom")]
    root = sandbox.root
    (root / "proc").mkdir(parents=True, exist_ok=True)
    lines = [f"{root} {root} none bind,ro", f"proc {root}/proc proc defaults"]
    for mount in [*libraries, *devices, Mount(image.programs, PROGRAMS), *sandbox.mounts]:
        point = root / mount.target.lstrip("/")
        point.parent.mkdir(parents=True, exist_ok=True)
        if mount.source.is_dir():
            point.mkdir(exist_ok=True)
        else:
            point.touch()
        lines.append(f"{mount.source} {point} none bind,{'ro' if mount.is_read_only else 'rw'}")
    fstab = root.with_name("fstab")
    fstab.write_text("\n".join(lines) + "\n")
    return fstab
