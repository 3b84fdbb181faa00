"""OpenLDAP on loopback, which here accepts passwords only over TLS."""

import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from broker.settings import LdapSettings
from server.local.ports import free_port
from tests.certificates import Authority
from tests.programs import find

PASSWORD = "sésame²"
USERS = {"alice": "cn=Jörg\\, Alice (ops),o=shop", "root": "cn=root,o=shop"}
CONFIGURATION = """\
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/nis.schema
include /etc/ldap/schema/inetorgperson.schema
TLSCertificateFile {tls.certificate}
TLSCertificateKeyFile {tls.key}
security tls=1
database ldif
suffix o=shop
directory {folder}
rootdn cn=search,o=shop
rootpw searching
access to * by anonymous auth
"""
ENTRIES = "\n\n".join(
    [
        "dn: o=shop\nobjectClass: organization",
        *(
            f"dn: {dn}\nobjectClass: inetOrgPerson\nsn: x\nuid: {uid}\nuserPassword: {PASSWORD}"
            for uid, dn in USERS.items()
        ),
        f"dn: cn=Shop Admins,o=shop\nobjectClass: groupOfNames\nmember: {USERS['alice']}",
        f"dn: cn=C# Devs,o=shop\nobjectClass: groupOfNames\nmember: {USERS['alice']}",
        "dn: cn=unix,o=shop\nobjectClass: posixGroup\ngidNumber: 1\nmemberUid: alice\n",
    ]
)


@contextmanager
def running_directory(folder: Path) -> Iterator[LdapSettings]:
    program = find("slapd")
    authority, configuration = Authority(folder), folder / "slapd.conf"
    configuration.write_text(
        CONFIGURATION.format(tls=authority.issue("slapd", ("127.0.0.1",)), folder=folder)
    )
    (folder / "password").write_text("searching\n")
    subprocess.run([program, "-T", "add", "-f", configuration], input=ENTRIES.encode(), check=True)
    port = free_port()
    urls = (f"ldap://127.0.0.1:{free_port()}", f"ldaps://127.0.0.1:{port}")
    command = [program, "-d", "0", "-f", configuration, "-h", " ".join(urls)]
    with subprocess.Popen(command) as slapd:
        try:
            while not _listens(port):
                assert slapd.poll() is None
                time.sleep(0.02)
            yield LdapSettings(
                urls,
                "o=shop",
                "UID",
                "cn=search,o=shop",
                str(folder / "password"),
                ("boss=CN=shop admins, O=shop", "unix=cn=unix,o=shop", "gone=cn=gone,o=shop"),
                authority.path,
            )
        finally:
            slapd.kill()


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
