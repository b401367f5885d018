/** The Debian package on a bare Debian 12 under systemd, with containers attached by CNI. Part of the long run. */
import { type ChildProcess, execFileSync, spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { copyFileSync, mkdtempSync, readFileSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test from 'ava'
import { downloading } from '../runner/isolation.ts'
import { eventually } from './lab/hosts.ts'
import { archive } from './lab/package-root.ts'
import { ensurePackages } from './lab/packages.ts'

const onlyLong = process.env.MIDONET_LONG === '1' ? test.serial : test.serial.skip
const builder = new URL('../../packaging/deb.js', import.meta.url).pathname
const build = () =>
  execFileSync(...downloading([process.execPath, [builder, process.arch]]), {
    encoding: 'utf8',
  }).trim()

let root: string | undefined
let machine: ChildProcess | undefined

/** All that a script prints in the machine. */
function sh(script: string): string {
  const first = readFileSync(`/proc/${machine?.pid}/task/${machine?.pid}/children`, 'utf8').trim()
  const options = {
    encoding: 'utf8',
    env: { PATH: '/usr/sbin:/usr/bin' },
    timeout: 200_000,
  } as const
  const { stdout, stderr } = spawnSync(
    'nsenter',
    ['-t', first, '-m', '-n', '-p', '-u', 'sh', '-ec', script],
    options,
  )
  return `${stdout}${stderr}`
}

const cni = (command: string, name: string) =>
  `echo '{"cniVersion":"1.0.0","name":"red","type":"midonet-cni","ipam":{"type":"midonet","subnet":"10.1.0.0/24"}}' |
CNI_COMMAND=${command} CNI_CONTAINERID=${name} CNI_NETNS=/run/netns/${name} CNI_IFNAME=eth0 \
CNI_PATH=/usr/lib/cni /usr/lib/cni/midonet-cni`

test.after.always(async () => {
  if (machine?.kill()) await once(machine, 'exit')
  if (root !== undefined) rmSync(root, { recursive: true })
})

onlyLong('it is the same each time, installs, and starts its agent before Docker', async (t) => {
  t.timeout(14 * 60_000)
  ensurePackages(['mmdebstrap', 'systemd-container'])
  root = mkdtempSync(join(tmpdir(), 'midonet-deb-'))
  const packages = '--include=systemd-sysv,nftables,iptables,iproute2,busybox'
  execFileSync(
    ...downloading([
      'mmdebstrap',
      ['--quiet', '--variant=apt', packages, 'bookworm', root, archive()],
    ]),
  )
  copyFileSync(build(), `${root}/package.deb`)
  t.true(readFileSync(build()).equals(readFileSync(`${root}/package.deb`)))
  const alone = ['--register=no', '--keep-unit', '--private-network', '--console=passive']
  const rights = ['--capability=all', '--system-call-filter=bpf']
  machine = spawn('systemd-nspawn', ['--boot', '--quiet', '-D', root, ...alone, ...rights], {
    stdio: 'ignore',
  })
  t.true(
    await eventually(
      () => /^(running|degraded)/.test(sh('test -e /package.deb; systemctl is-system-running')),
      60_000,
    ),
  )
  t.regex(sh('apt-get install -y /package.deb; midonet status'), /all well/)
  t.regex(
    sh('systemctl is-enabled midonet; systemctl show -p Before midonet'),
    /^enabled\n.*docker.service/,
  )
})

onlyLong('it has the console, completion and a manual', (t) => {
  t.regex(sh('busybox wget -qO- $(midonet console | cut -d# -f1)'), /<title>MidoNet/)
  const complete =
    '. /usr/share/bash-completion/completions/midonet; COMP_WORDS=(midonet doc) COMP_CWORD=1'
  t.is(sh(`bash --norc -c '${complete}; _midonet; echo $COMPREPLY'`), 'doctor\n')
  t.regex(sh('zcat /usr/share/man/man1/midonet.1.gz'), /MIDONET_UNDERLAY.*MIDONET STORE EXPORT/s)
})

onlyLong('installed again under traffic, it loses no packet and no setting', (t) => {
  for (const name of ['a', 'b'])
    t.regex(sh(`ip netns add ${name}; ${cni('ADD', name)}`), /10\.1\.0\.[23]/)
  const pid = () => sh('systemctl show -p MainPID midonet')
  const before = pid()
  const said = sh(`echo '{ "flowLimit": 20000 }' >/etc/midonet/midonet.json
ip netns exec a busybox ping -q -i 0.1 -c 250 10.1.0.3 & sleep 1; dpkg -i /package.deb; wait`)
  t.regex(said, /250 packets transmitted, 250 packets received/)
  t.not(pid(), before)
  t.regex(sh('midonet status --verbose'), /flow limit: 20000/)
})

onlyLong('purged, it leaves nothing', (t) => {
  t.regex(sh(`${cni('DEL', 'a')}; ${cni('DEL', 'b')}; apt-get purge -y midonet`), /Purging/)
  t.is(sh("find /etc /run /usr /var -iname '*midonet*'; ls /sys/class/net"), 'lo\n')
  t.notRegex(sh('nft list ruleset'), /midonet/)
})
