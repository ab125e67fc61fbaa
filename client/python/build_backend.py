"""Builds the package from kvasir.py (PEP 517).

Type checkers trust an installed module only if it is a directory with py.typed, and the source is to stay one file that people can copy.
With a backend of its own, the package also installs where no index can be reached.
"""
from __future__ import annotations

import base64
import hashlib
import io
import re
import tarfile
import zipfile
from pathlib import Path

SOURCE = Path("kvasir.py").read_text(encoding="utf-8")
VERSION = re.findall(r'^__version__ = "(.+)"$', SOURCE, re.MULTILINE)[0]
RELEASE = f"kvasirdb-{VERSION}"
METADATA = f"""Metadata-Version: 2.1
Name: kvasirdb
Version: {VERSION}
Summary: The client of Kvasir, a distributed key-value store
Project-URL: Source, https://github.com/kvasirdb/kvasir
Classifier: Framework :: AsyncIO
Classifier: Typing :: Typed
Requires-Python: >=3.9
Description-Content-Type: text/markdown

{Path("README.md").read_text(encoding="utf-8")}"""


def build_wheel(wheel_directory: str, config_settings: object = None, metadata_directory: str | None = None) -> str:
    name, info = RELEASE + "-py3-none-any.whl", RELEASE + ".dist-info"
    files = {
        "kvasir/__init__.py": SOURCE, "kvasir/py.typed": "", f"{info}/METADATA": METADATA,
        f"{info}/WHEEL": "Wheel-Version: 1.0\nGenerator: build_backend\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    files[f"{info}/RECORD"] = "".join(record_line(path, text.encode()) for path, text in files.items()) + f"{info}/RECORD,,\n"
    with zipfile.ZipFile(Path(wheel_directory, name), "w") as wheel:
        for path, text in files.items():
            entry = zipfile.ZipInfo(path)  # without a time, so that the same source gives the same file
            entry.external_attr = 0o100644 << 16
            wheel.writestr(entry, text, zipfile.ZIP_DEFLATED)
    return name


def build_sdist(sdist_directory: str, config_settings: object = None) -> str:
    name = RELEASE + ".tar.gz"
    files = {path: Path(path).read_bytes() for path in ("kvasir.py", "README.md", "pyproject.toml", "build_backend.py")}
    with tarfile.open(Path(sdist_directory, name), "w:gz") as sdist:
        for path, data in {**files, "PKG-INFO": METADATA.encode()}.items():
            entry = tarfile.TarInfo(f"{RELEASE}/{path}")
            entry.size = len(data)
            sdist.addfile(entry, io.BytesIO(data))
    return name


def record_line(path: str, data: bytes) -> str:
    digest = base64.urlsafe_b64encode(hashlib.sha256(data).digest()).rstrip(b"=").decode()
    return f"{path},sha256={digest},{len(data)}\n"
