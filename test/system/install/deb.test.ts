import { execFileSync } from 'node:child_process'
import { copyFileSync, readFileSync } from 'node:fs'
import test from 'ava'
import { unmanagedFiles } from '../../../packaging/unmanaged.ts'
import { fixture } from '../../fixture.ts'
import { startRouter } from '../../lab/gateway/bgp-world.ts'
import { BareMachine } from '../../lab/install/bare-machine.ts'
import { commandsOf } from '../../lab/install/manual.ts'
import { online } from '../../runner/isolation.ts'
import { waitFor } from '../../wait.ts'

const builder = new URL('../../../packaging/deb.js', import.meta.url).pathname
const build = () =>
  execFileSync(...online([process.execPath, [builder, process.arch]]), {
    encoding: 'utf8',
  }).trim()

let machine: BareMachine
const sh = (script: string) => machine.sh(script)

const cni = (command: string, name: string) =>
  `echo '{"cniVersion":"1.0.0","name":"red","type":"midonet-cni","ipam":{"type":"midonet","subnet":"10.1.0.0/24"}}' |
CNI_COMMAND=${command} CNI_CONTAINERID=${name} CNI_NETNS=/run/netns/${name} CNI_IFNAME=eth0 \
CNI_PATH=/usr/lib/cni /usr/lib/cni/midonet-cni`

test.after.always(() => machine?.close())

const install = 'apt-get install -y --no-install-recommends'
/** What the installation of the package printed, on a machine that had none of its dependencies. */
let installation: string

test.before(async (t) => {
  t.timeout(25 * 60_000)
  machine = new BareMachine()
  await machine.start('bookworm', 'systemd')
  copyFileSync(build(), `${machine.root}/package.deb`)
  installation = await sh(`apt-get update; ${install} /package.deb; midonet status`)
  t.notRegex(
    await sh(`${install} iproute2 busybox-static procps docker.io frr zsh fish`),
    /\(failed\)$/,
  )
})

/** A router of the agent has an established session with FRR in the namespace `peer`. */
const startBgp = fixture(async () => {
  await sh(`ip netns add peer; ip link add up0 up type veth peer name eth0 netns peer
ip -n peer address add 192.0.2.1/30 dev eth0; ip -n peer link set eth0 up`)
  const peers = [{ address: '192.0.2.2', asn: 100 }]
  const started = await startRouter(machine, 'peer', {
    asn: 3,
    routerId: '192.0.2.1',
    peers,
    networks: [],
  })
  const made = await sh(`midonet cli -e 'router create name edge' -e 'router edge set asn 100' \
-e 'router edge add port address 192.0.2.2 net 192.0.2.0/30' -e 'host list' \
-e 'host host0 add binding port router0:port0 interface up0' -e 'router edge add bgp-peer asn 3 address 192.0.2.1'`)
  await waitFor(
    `the BGP session after ${started}${made}`,
    () => sh('midonet status'),
    /Established/,
    60_000,
  )
})

test.serial(
  'the package is reproducible, installs, and starts the agent before Docker',
  async (t) => {
    t.true(readFileSync(build()).equals(readFileSync(`${machine.root}/package.deb`)))
    t.regex(installation, /no problems/)
    t.regex(
      await sh('systemctl is-enabled midonet; systemctl show -p Before midonet'),
      /^enabled\n.*docker.service/,
    )
  },
)

test.serial('it has the console, completion and a manual', async (t) => {
  t.regex(await sh('busybox wget -qO- $(midonet console | cut -d# -f1)'), /<title>MidoNet/)
  const complete =
    '. /usr/share/bash-completion/completions/midonet; COMP_WORDS=(midonet doc) COMP_CWORD=1'
  t.is(await sh(`bash --norc -c '${complete}; _midonet; echo $COMPREPLY'`), 'doctor\n')
  t.regex(await sh(`fish -c 'complete -C "midonet doc"'`), /^doctor$/m)
  const typed = String.raw`zmodload zsh/zpty; zpty z zsh -f; zpty -w z "autoload compinit; compinit"
zpty -n -w z "$(printf "midonet doc\t")"; zpty -r z said "*tor*"; print -r -- $said`
  t.regex(await sh(`TERM=xterm timeout 60 zsh -c '${typed}'`), /midonet doctor/)
  t.regex(
    await sh('zcat /usr/share/man/man1/midonet.1.gz'),
    /DESCRIPTION.*midonet store export.*EXIT STATUS/s,
  )
})

test.serial('it has etcd 3.5 with its notice, and that runs on Debian 12', async (t) => {
  t.regex(await sh('/usr/lib/midonet/libexec/*/etcd --version'), /^etcd Version: 3\.5/)
  t.regex(await sh('dpkg -L midonet'), /^\/usr\/share\/doc\/midonet\/notices\/etcd$/m)
})

test.serial('it has the Podman plugin and the exclusions for network managers', async (t) => {
  const link = '/usr/local/libexec/netavark/midonet'
  const commands = commandsOf('docs/how-to/podman.md', 'Install the plugin').join('')
  t.regex(await sh(`${commands}${link} info; rm ${link}`), /^\{"version":"\d.*api_version/)
  for (const [path, text] of Object.entries(unmanagedFiles)) t.is(await sh(`cat /${path}`), text)
})

test.serial('the hardened service connects containers and runs BGP', async (t) => {
  const said = await sh(`tar -C /bin -c busybox | docker import - box
docker network create -d midonet --subnet 10.2.0.0/24 blue
docker run -d --name one --network blue --ip 10.2.0.9 box /busybox sleep 999
docker run --rm --network blue box /busybox ping -c 2 10.2.0.9; docker rm -f one; docker network rm blue`)
  t.regex(said, /2 packets received/)
  // The capacity of the port proxy depends on Node raising systemd's soft limit of 1,024.
  const limit = await sh('grep "open files" /proc/$(systemctl show -P MainPID midonet)/limits')
  t.log(limit)
  t.regex(limit, /files +(\d{5,}) +\1 /)
  // The command fails above an exposure of 7.0.
  t.notRegex(await sh('systemd-analyze security --threshold=70 midonet'), /\(failed\)$/)
  await startBgp()
})

test.serial('a reinstallation under traffic loses no packet, session or setting', async (t) => {
  await startBgp()
  t.teardown(() => sh(`${cni('DEL', 'a')}; ${cni('DEL', 'b')}`))
  for (const name of ['a', 'b'])
    t.regex(await sh(`ip netns add ${name}; ${cni('ADD', name)}`), /10\.1\.0\.[23]/)
  const pid = () => sh('systemctl show -p MainPID midonet')
  const [before, daemons] = [await pid(), await sh('pgrep bgpd')]
  const said = await sh(`echo '{ "flowLimit": 20000 }' >/etc/midonet/midonet.json
ip netns exec a busybox ping -q -i 0.1 -c 250 10.1.0.3 & sleep 1; dpkg -i /package.deb; wait`)
  t.regex(said, /250 packets transmitted, 250 packets received/)
  t.not(await pid(), before)
  t.is(await sh('pgrep bgpd'), daemons)
  t.regex(await sh('midonet status --verbose'), /flow limit: 20000/)
})

test.serial('a connection to [::1] outlives an upgrade, and ends with the package', async (t) => {
  await sh(`tar -C /bin -c busybox | docker import - box
docker network create -d midonet --subnet 10.2.0.0/24 blue
docker run -d --name echo --network blue -p 8080:80 box /busybox nc -ll -p 80 -e /busybox cat`)
  t.teardown(() => sh('docker rm -f echo; docker network rm blue'))
  await waitFor('the server', () => sh('docker exec echo /busybox netstat -ltn'), /:80 /)
  // The next version need not have this file, or the same input for it.
  const said = await sh(`bash -c 'exec 3<>/dev/tcp/::1/8080
ask() { echo $1 >&3; read -t 20 -r line <&3 2>/dev/null; echo "got $line, $(pgrep -c midonet-relay)"; }
ask first
rm -v /usr/lib/midonet/build/relay-process.js; dpkg -i /package.deb >/dev/null 2>&1
ask second
apt-get remove -y midonet >/dev/null 2>&1
read -t 20 -r line <&3; echo "left $(pgrep -c midonet-relay)"' 2>&1`)
  await sh(`${install} /package.deb`)
  t.regex(said, /^got first, 0\nremoved .*\ngot second, 1\n.*reset by peer\nleft 0\n/)
})

test.serial('etcd outlives the agent, stops with the package, and keeps its data', async (t) => {
  await startBgp()
  t.regex(await sh('midonet cluster init --no-encrypt'), /midonet cluster join/)
  const etcd = () => sh('pgrep -xa etcd || true')
  const before = await etcd()
  t.regex(before, /^\d+ \/usr\/lib\/midonet\/libexec\//)
  t.is(await sh('ps -o user:20= -C etcd'), 'midonet-etcd\n')
  await sh('systemctl restart midonet; midonet cli -e "chain create name kept"')
  t.is(await etcd(), before)
  await sh('apt-get remove -y midonet')
  t.is(await etcd(), '')
  await sh(`${install} /package.deb`)
  await waitFor('the stored chain', () => sh('midonet cli -e "chain list"'), /kept/)
})

test.serial("removing the package in a chroot leaves the host's network", async (t) => {
  await startBgp()
  const state = () => sh('nft list tables; ls /sys/class/net; pgrep bgpd')
  // With the agent stopped, only the script can know that the kernel's state is not its own.
  await sh('systemctl stop midonet')
  t.teardown(() => sh('systemctl start midonet'))
  const before = await state()
  t.regex(before, /table inet midonet/)
  const said = await sh(`mkdir /image
unshare --mount sh -ec 'mount --rbind / /image; mount -t tmpfs none /image/run
chroot /image /var/lib/dpkg/info/midonet.prerm remove'; rmdir /image`)
  t.is(said, '')
  t.is(await state(), before)
})

test.serial('purging the package leaves nothing behind', async (t) => {
  await startBgp()
  t.regex(await sh('apt-get purge -y midonet'), /Purging/)
  t.is(
    await sh("find /etc /run /usr /var -xdev -iname '*midonet*'; echo $(ls /sys/class/net)"),
    'docker0 lo outer0 up0\n',
  )
  t.notRegex(await sh('nft list ruleset'), /midonet/)
})
