"""Programs of other projects that use ZooKeeper, each as a process with a log."""

from __future__ import annotations

import json
import os
import shutil
import socket
import subprocess
import time
import urllib.error
import urllib.request
from pathlib import Path

from tests.engines.zookeeper_servers import JARS
from tests.gateways.zookeeper.ensembles import spark_home

from quorate.local_cluster import free_ports

WAIT_SECONDS = 180
JAVA = ("java", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
DEBIAN_JARS = Path("/usr/share/java")
QUIET = DEBIAN_JARS / "slf4j-nop.jar"
CURATOR = [DEBIAN_JARS / f"curator-{name}.jar" for name in ("client", "framework", "recipes")]
CLICKHOUSE = shutil.which("clickhouse-server", path="/usr/sbin:/usr/bin")


class Program:
    """A process that reads lines; `with` kills it at the end."""

    def __init__(self, home, *command, environment=None):
        home.mkdir(exist_ok=True)
        self._log = home / "output"
        with self._log.open("wb") as log:
            self._process = subprocess.Popen(
                command,
                cwd=home,
                env={**os.environ, **(environment or {})},
                stdin=subprocess.PIPE,
                stdout=log,
                stderr=log,
                bufsize=0,
            )

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()

    @property
    def output(self):
        return self._log.read_text(errors="replace")

    def send(self, line):
        self._process.stdin.write(f"{line}\n".encode())

    def until(self, holds):
        """Wait for a condition; if it never holds, fail with the end of the output."""
        deadline = time.monotonic() + WAIT_SECONDS
        while not holds():
            assert self._process.poll() is None, self.output[-3000:]
            assert time.monotonic() < deadline, self.output[-3000:]
            time.sleep(0.05)

    def until_printed(self, text):
        self.until(lambda: text in self.output)

    def kill(self):
        self._process.kill()
        self._process.wait()
        self._process.stdin.close()


class ZkCli(Program):
    """The main class of zkCli.sh. The script itself wants to write to /var/log."""

    END = "ZooKeeper CLI version"

    def __init__(self, home, hosts):
        path = f"{QUIET}:{JARS}:{DEBIAN_JARS / 'commons-cli.jar'}"
        main = "org.apache.zookeeper.ZooKeeperMain"
        super().__init__(home, *JAVA, "-cp", path, main, "-server", hosts)

    def ask(self, command):
        """Return what a command prints. It has no prompt in a pipe, so `version` marks the end."""
        count = self.output.count(self.END)
        self.send(f"{command}\nversion")
        self.until(lambda: self.output.count(self.END) > count)
        printed = self.output.split(self.END)[count]
        return printed.partition("\n")[2].strip()


class Curator(Program):
    """See CuratorUser.java."""

    def __init__(self, home, hosts):
        path = ":".join(map(str, [QUIET, JARS, *CURATOR, DEBIAN_JARS / "guava.jar"]))
        source = Path(__file__).with_name("CuratorUser.java")
        super().__init__(home, *JAVA, "-cp", path, source, hosts)


class ServiceUser(Program):
    """An instance of a service with a name, or without one a client that calls it."""

    JARS: Path

    def call(self):
        """Return the name of the instance that has answered a call, or "failed"."""
        count = self.output.count("answer: ")
        self.send("call")
        self.until(lambda: self.output.count("answer: ") > count and self.output.endswith("\n"))
        return self.output.rpartition("answer: ")[2].split()[0]


class Dubbo(ServiceUser):
    """See DubboUser.java."""

    JARS = Path("/usr/local/lib/dubbo")

    def __init__(self, home, hosts, name=""):
        home.mkdir()
        # Dubbo listens on all addresses if it is given 127.0.0.1, but not if a name stands for it.
        (home / "hosts").write_text(f"127.0.0.1 own.test localhost {socket.gethostname()}\n")
        own = dict.fromkeys(("DUBBO_IP_TO_BIND", "DUBBO_IP_TO_REGISTRY"), "own.test")
        source = Path(__file__).with_name("DubboUser.java")
        subprocess.run(
            ["javac", "-proc:none", "-cp", self.JARS / "*", "-d", home, source], check=True
        )
        options = f"-Djdk.net.hosts.file={home}/hosts", f"-Duser.home={home}", "-Xmx200m"
        address = f"zookeeper://{hosts.replace(',', '?backup=', 1)}"
        main = "-cp", f"{self.JARS}/*:{home}", "example.DubboUser", address, name
        super().__init__(home, *JAVA, *options, *main, str(*free_ports(1)), environment=own)


class SpringCloud(ServiceUser):
    """See SpringUser.java."""

    JARS = Path("/usr/local/lib/spring-cloud")

    def __init__(self, home, hosts, name=""):
        home.mkdir()
        source = Path(__file__).with_name("SpringUser.java")
        subprocess.run(
            ["javac", "-proc:none", "-cp", self.JARS / "*", "-d", home, source], check=True
        )
        settings = {
            "spring.application.name": "greeter" if name else "caller",
            "spring.cloud.zookeeper.connect-string": hosts,
            "spring.cloud.zookeeper.session-timeout": "20s",
            "spring.cloud.zookeeper.discovery.instance-host": "127.0.0.1",
            "spring.cloud.loadbalancer.cache.enabled": "false",
            "server.address": "127.0.0.1",
            "server.port": free_ports(1)[0],
            "logging.level.root": "error",
            "greeter.name": name,
        }
        main = "-Xmx200m", "-cp", f"{self.JARS}/*:{home}", "example.SpringUser"
        super().__init__(home, *JAVA, *main, *(f"--{x}={value}" for x, value in settings.items()))


def http(port, path="", body=None):
    """Return the body of an answer, also of an error; None if there is no answer."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(f"http://127.0.0.1:{port}/{path}", body, 60) as answer:
            return answer.read().decode().strip()
    except urllib.error.HTTPError as error:
        with error:
            return error.read().decode()
    except OSError:
        return None


CLICKHOUSE_CONFIGURATION = """\
<yandex>
  <logger><level>warning</level><console>1</console></logger>
  <listen_host>127.0.0.1</listen_host>
  <http_port>{http}</http_port>
  <tcp_port>{tcp}</tcp_port>
  <interserver_http_host>127.0.0.1</interserver_http_host>
  <interserver_http_port>{interserver}</interserver_http_port>
  <path>{home}/data/</path>
  <mark_cache_size>5368709120</mark_cache_size>
  <users_config>config.xml</users_config>
  <profiles><default/></profiles>
  <quotas><default/></quotas>
  <users><default>
    <password/><profile>default</profile><quota>default</quota>
    <networks><ip>127.0.0.1</ip></networks>
  </default></users>
  <merge_tree>
    <zookeeper_session_expiration_check_period>1</zookeeper_session_expiration_check_period>
  </merge_tree>
  <zookeeper>{nodes}</zookeeper>
</yandex>
"""


class ClickHouse(Program):
    def __init__(self, home, addresses):
        self._port, tcp, interserver = free_ports(3)
        nodes = "".join(
            "<node><host>{}</host><port>{}</port></node>".format(*each.split(":"))
            for each in addresses
        )
        home.mkdir()
        (home / "config.xml").write_text(
            CLICKHOUSE_CONFIGURATION.format(
                http=self._port, tcp=tcp, interserver=interserver, home=home, nodes=nodes
            )
        )
        super().__init__(home, CLICKHOUSE, f"--config-file={home / 'config.xml'}")

    def query(self, statement):
        return http(self._port, body=statement.encode())

    def until_answer(self, statement, expected):
        self.until(lambda: self.query(statement) == expected)


class Spark(Program):
    """A master or a worker of Spark's standalone cluster."""

    def __init__(self, home, role, hosts, *arguments):
        port, self._web_port = free_ports(2)
        self.address = f"127.0.0.1:{port}"
        settings = {
            "deploy.recoveryMode": "ZOOKEEPER",
            "deploy.zookeeper.url": hosts,
            "master.rest.enabled": "false",
        }
        super().__init__(
            home,
            *(*JAVA, "-Xmx512m", "-cp", f"{spark_home()}/jars/*"),
            *(f"-Dspark.{name}={value}" for name, value in settings.items()),
            f"org.apache.spark.deploy.{role.lower()}.{role}",
            *("--host", "127.0.0.1", "--port", str(port), "--webui-port", str(self._web_port)),
            *arguments,
            environment={"SPARK_LOCAL_IP": "127.0.0.1", "SPARK_HOME": str(spark_home())},
        )

    def status(self):
        """Return the state of a master, and the states of its workers."""
        try:
            shown = json.loads(http(self._web_port, "json/") or "")
        except ValueError:  # the page is there before its handlers
            return None
        return shown["status"], [each["state"] for each in shown["workers"]]
