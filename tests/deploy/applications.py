"""Runs unchanged programs for Kubo on the host `ipfs`, with own and foreign content. as-kubo.sh starts this."""

import asyncio
import json
import os
import subprocess
import tempfile
import threading
import unittest
import urllib.error
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import aioipfs
import fsspec
import ipfshttpclient
from aea_cli_ipfs.ipfs_utils import IPFSTool

API = "/dns4/ipfs/tcp/5001"
GATEWAY = "http://ipfs:8080"
FOREIGN_API = "/ip4/127.0.0.1/tcp/5002"
FILE_BYTES = 600_000


def run(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, timeout=120).stdout.strip()


def add(api, path):
    return run("ipfs", "--api", api, "add", "-rQ", path)


def new_folder():
    """Returns a folder with one file `data`, and the content of that."""
    folder = Path(tempfile.mkdtemp(prefix="folder", dir="."))
    data = os.urandom(FILE_BYTES)
    (folder / "data").write_bytes(data)
    return folder, data


def foreign_file():
    folder, data = new_folder()
    return add(FOREIGN_API, folder / "data"), data


class Router(BaseHTTPRequestHandler):
    """Names the other Kubo as the provider of every CID."""

    def do_GET(self):
        address, node = run("ipfs", "id", "--format=<addrs>").split()[0].split("/p2p/")
        provider = {"Schema": "peer", "ID": node, "Addrs": [address], "Protocols": ["transport-bitswap"]}
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps({"Providers": [provider]}).encode())


class Applications(unittest.TestCase):
    def setUp(self):
        os.chdir(tempfile.mkdtemp())

    def test_ipfshttpclient(self):
        with ipfshttpclient.connect(API + "/http") as client:
            for cid, data in [(client.add_bytes(b"own"), b"own"), foreign_file()]:
                self.assertEqual(client.cat(cid), data)
                self.assertEqual(client.pin.add(cid)["Pins"], [cid])
                client.pin.rm(cid)

    def test_aioipfs(self):
        async def use():
            async with aioipfs.AsyncIPFS(maddr=API) as client:
                own = await client.add_bytes(b"own of aioipfs")
                for cid, data in [(own["Hash"], b"own of aioipfs"), foreign_file()]:
                    self.assertEqual(await client.cat(cid, length=5), data[:5])
                    self.assertEqual((await client.files.stat(f"/ipfs/{cid}"))["Size"], len(data))
                    reports = [report async for report in client.pin.add(cid)]
                    self.assertEqual(reports[-1]["Pins"], [cid])
                    await client.pin.rm(cid)
                    with self.assertRaises(aioipfs.NotPinnedError):
                        await client.pin.rm(cid)

        asyncio.run(use())

    def test_ipfsspec(self):
        os.environ["IPFS_GATEWAY"] = GATEWAY
        files = fsspec.filesystem("ipfs")
        for api in [API, FOREIGN_API]:
            folder, data = new_folder()
            cid = add(api, folder)
            self.assertEqual(files.ls(cid, detail=False), [f"{cid}/data"])
            self.assertEqual(files.cat(f"{cid}/data"), data)
            self.assertFalse(files.exists(f"{cid}/other"))

    def test_open_aea(self):
        tool = IPFSTool("/ip4/10.0.0.1/tcp/5001")
        folder, data = new_folder()
        _, own, _ = tool.add(str(folder))
        other_folder, other_data = new_folder()
        foreign = run("ipfs", "add", "-rwQ", other_folder)
        for cid, content in [(own, data), (foreign, other_data)]:
            self.assertEqual((Path(tool.download(cid, tempfile.mkdtemp(), attempts=1)) / "data").read_bytes(), content)
        self.assertIn(own, tool.all_pins())
        self.assertEqual(tool.publish(own)["Value"], f"/ipfs/{own}")
        tool.remove(own)

    def test_ipwb(self):
        read = "import sys; from ipwb import indexer, settings; settings.App.set('ipfsapi', sys.argv[1]); "
        read += "print(indexer.pull_from_ipfs(sys.argv[2]).decode())"
        for api in [API, FOREIGN_API]:
            response = f"HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\n\r\narchived at {api}"
            Path("site.warc").write_text(
                "WARC/1.0\r\nWARC-Type: response\r\nWARC-Target-URI: http://example.org/\r\n"
                "WARC-Date: 2020-01-01T00:00:00Z\r\nContent-Type: application/http; msgtype=response\r\n"
                f"Content-Length: {len(response)}\r\n\r\n{response}\r\n\r\n"
            )
            entry = run("ipwb", "-d", api + "/http", "index", "site.warc").splitlines()[-1]
            payload = json.loads(entry.split(" ", 2)[2])["locator"].split("/")[-1]
            self.assertEqual(run("python", "-c", read, API + "/http", payload), f"archived at {api}")

    def test_git_ipfs_remote_bridge(self):
        def repository(remote, port):
            os.chdir(tempfile.mkdtemp())
            run("git", "init", "--quiet", "--initial-branch=main")
            Path(".git/ipfs").mkdir()
            Path(".git/ipfs/config").write_text(f"[IPFS]\nPort = {port}\n")
            run("git", "remote", "add", "origin", remote)

        key = run("ipfs", "--api", API, "key", "gen", "My.repository")
        for port in [5001, 5002]:
            repository("ipfs://QmUNLLsPACCz1vLxQVkXqqLX5R1X345qqfHbsf67hvA3Nn", port)
            Path("file").write_text(f"pushed to {port}")
            run("git", "add", "file")
            run("git", "-c", "user.name=test", "-c", "user.email=test@example.org", "commit", "--message=first")
            run("git", "push", "origin", "main")
            remote = run("git", "remote", "get-url", "origin")
            if port == 5001:
                run("ipfs", "--api", API, "name", "publish", "--key=My.repository", remote.removeprefix("ipfs://"))
                remote = f"ipfs://{key}"

            repository(remote, 5001)
            run("git", "pull", "origin", "main")
            self.assertEqual(Path("file").read_text(), f"pushed to {port}")

    def test_the_probe_of_graph_node_fetches_nothing(self):
        headers = {"Cache-Control": "only-if-cached"}
        with self.assertRaisesRegex(urllib.error.HTTPError, "412"):
            urllib.request.urlopen(urllib.request.Request(f"{GATEWAY}/ipfs/{foreign_file()[0]}", headers=headers))


if __name__ == "__main__":
    threading.Thread(target=ThreadingHTTPServer(("127.0.0.1", 7000), Router).serve_forever, daemon=True).start()
    unittest.main()
