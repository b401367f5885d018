/**
 * The examples of the README, the tutorials and some guides, run as written on two Docker hosts.
 * A block runs on host 1 unless its first line is "# On host 2" or "# On both hosts".
 * The commands of the README's quick start are run by quickstart.test.ts.
 */
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { built, project } from '../../../packaging/project.ts'
import { isLong } from '../../effort.ts'
import { fixture } from '../../fixture.ts'
import { Engine, hostAddress, image, outsideAddress } from '../../lab/engine.ts'
import { sh } from '../../lab/hosts.ts'
import { type Example, examplesOf, outputPattern } from '../../lab/install/manual.ts'
import { eventually } from '../../wait.ts'

/** The commands of the Debian package, in the host's private mount namespace. */
const install = `mkdir -p /run/bin /run/work /run/etc/upper /run/etc/work
mount -t overlay -o lowerdir=/etc,upperdir=/run/etc/upper,workdir=/run/etc/work overlay /etc
mount -t tmpfs tmpfs /var/lib/etcd
mkdir -p /etc/midonet
printf '#!/bin/sh\\nexec ${process.execPath} ${join(built, 'bundle/cli.js')} "$@"\\n' >/run/bin/midonet
cp ${join(project, 'test/system/install/systemctl')} /run/bin/
chmod 755 /run/bin/*
systemctl start midonet
docker tag ${image} busybox`

let hosts: readonly Engine[] = []

function run(host: Engine, script: string) {
  return host.run('sh', '-ec', `PATH=/run/bin:$PATH; cd /run/work 2>&- || :; exec 2>&1\n${script}`)
}

const setUp = fixture(async () => {
  hosts = await Engine.all([Engine.startBare(), Engine.startBare()])
  const [first, second] = hosts.map(({ pid }) => pid)
  sh(`ip link add eth1 netns ${first} type veth peer name eth1 netns ${second}`)
  for (const [index, host] of hosts.entries()) {
    const { code, stdout } = await run(
      host,
      `hostname host${index + 1}
      ip address add 192.168.50.${index + 1}/24 dev eth1; ip link set eth1 up
      ${install}`,
    )
    if (code !== 0) throw new RangeError(`host ${index + 1} was not set up: ${stdout}`)
  }
})

test.after.always('stop the hosts', async () => {
  await Promise.all(hosts.map((host) => host.close()))
})

function hostsOf(commands: string): readonly Engine[] {
  if (commands.startsWith('# On both hosts')) return hosts
  return commands.startsWith('# On host 2') ? hosts.slice(1) : hosts.slice(0, 1)
}

async function follow(t: ExecutionContext, examples: readonly Example[]): Promise<void> {
  await setUp()
  for (const { commands, output } of examples)
    for (const host of hostsOf(commands)) {
      if (output === undefined) {
        const { code, stdout } = await run(host, commands)
        t.is(code, 0, `${commands}${stdout}`)
      } else {
        // Commands with expected output change nothing, so they are retried until the hosts have converged.
        await eventually(t, async () => (await run(host, commands)).stdout, outputPattern(output))
      }
    }
}

test.serial('the usage example of the README', async (t) => {
  await follow(t, examplesOf('README.md', 'Usage'))
  await follow(t, [{ commands: 'docker rm -f web; docker network rm shop', output: undefined }])
})

test.serial('the single-host tutorial', async (t) => {
  await follow(t, examplesOf('docs/tutorial/single-host.md'))
})

/** Runs commands on the first host, and checks their output if it is given. */
function step(commands: string, output?: string): Example {
  return { commands, output }
}

test.serial('the guides to load balancing and to blocking Internet access', async (t) => {
  const balancing = 'docs/how-to/load-balancing.md'
  const server = (name: string) =>
    `docker run -d --name ${name} --network shop busybox sh -c 'echo ${name} >/tmp/index.html; exec httpd -f -p 8080 -h /tmp'`
  const ping = (from: string) => `docker exec ${from} ping -c 1 -W 1 ${outsideAddress}`
  await follow(t, [
    step(`docker network create -d midonet --subnet 10.3.0.0/24 -o org.midonet.router=shop shop
      ${server('web1')}; ${server('web2')}`),
    ...examplesOf(balancing, 'Create a load balancer'),
    ...examplesOf(balancing, 'Publish a load balancer on a host port'),
    ...examplesOf('docs/how-to/security-groups.md', 'Block Internet access'),
    step('docker exec worker wget -q -O - http://10.3.0.2:8080', 'web1'),
    step(ping('web1'), '1 packets received'),
    step(ping('worker'), '0 packets received'),
  ])
  const [host] = hosts
  await eventually(t, async () => (await host?.fetch(hostAddress, 8080))?.stdout ?? '', /web[12]/)
  await follow(t, [
    step(
      `docker rm -f web1 web2 worker; midonet cli -e 'load-balancer front delete'; docker network rm shop`,
    ),
  ])
})

const backupGuide = 'docs/how-to/backup-and-restore.md'

const cli = (command: string, output?: string) => step(`midonet cli -e '${command}'`, output)

/** The losses of a store, each with its recovery. */
const storeLosses: readonly (readonly Example[])[] = [
  [
    step(
      'midonet store export - >piped.jsonl; systemctl stop midonet; rm -r /var/lib/midonet/store',
    ),
    step('systemctl start midonet; midonet restore piped.jsonl'),
  ],
  // The host also loses its id, as after a reinstallation.
  [
    step('systemctl stop midonet; rm -r /var/lib/midonet/*; systemctl start midonet'),
    step('midonet restore piped.jsonl', 'stop the agent and repeat the command'),
    step('systemctl stop midonet; echo damaged >/var/lib/midonet/store/CURRENT'),
    step(
      'midonet restore - <piped.jsonl | grep "moved the damaged store"; systemctl start midonet',
    ),
  ],
]

test.serial('backup and restore of a single host whose containers run', async (t) => {
  const [backUp, restore] = ['Back up', 'Restore'].map((verb) =>
    examplesOf(backupGuide, `${verb} a single host`),
  )
  const inGroup = 'driver-opt=org.midonet.security-groups=site'
  const server = (name: string, network: string, port: number) =>
    step(`docker run -d --name ${name} -p ${port}:80 --network name=${network},${inGroup} busybox \\
      sh -c 'echo ${name} >/tmp/index.html; exec httpd -f -h /tmp'`)
  const serves = (name: string, port: number) =>
    eventually(
      t,
      async () => (await hosts[0]?.fetch(hostAddress, port))?.stdout ?? '',
      RegExp(name),
    )
  await follow(t, [
    step('docker network create -d midonet --subnet 10.5.0.0/24 old'),
    cli('chain create name site; chain site add rule proto tcp dst-port 80,443 type accept'),
    ...[server('steady', 'old', 8081), server('restarted', 'old', 8082)],
    ...(backUp ?? []),
    step('! midonet backup topology.jsonl; docker restart -t 0 restarted'),
    step('docker network create -d midonet --subnet 10.6.0.0/24 new'),
    server('newer', 'new', 8083),
    cli('chain site delete rule pos 1'),
    step('docker exec restarted nc -w 1 10.5.0.2 80 || echo denied', 'denied'),
    ...(restore ?? []),
  ])
  for (const loss of isLong ? [[], ...storeLosses] : [[]]) {
    await follow(t, loss)
    for (const [at, name] of ['steady', 'restarted', 'newer'].entries())
      await serves(name, 8081 + at)
  }
  await follow(t, [
    step('midonet status', 'no problems'),
    step('docker rm -f steady restarted newer; docker network rm old new'),
    cli('chain site delete'),
  ])
})

test.serial("an operator's own etcd, then its backup and restore", async (t) => {
  // This machine's kernel may lack WireGuard.
  const inTheClear = ({ commands, output }: Example): Example => ({
    commands: commands.replace('"underlay"', '"encrypt": "off", "underlay"'),
    output: output?.replaceAll('0-encrypted 198.19', 'default 192.168.50'),
  })
  await follow(t, [
    ...examplesOf('docs/how-to/own-etcd.md', 'Try it with one member').map(inTheClear),
    cli('router create name saved'),
    ...examplesOf(backupGuide, 'Back up etcd'),
    cli('router saved delete'),
    ...examplesOf(backupGuide, 'Restore etcd'),
    cli('router list', 'name saved'),
    step('midonet backup cluster.jsonl'),
    step('midonet restore cluster.jsonl', 'this host uses etcd'),
  ])
  if (!isLong) return
  await follow(t, [
    step(
      '(echo chain create name big; seq -f "chain big add rule dst-port %g type drop" 3540) >big.rules',
    ),
    step(
      'midonet cli apply --dry-run big.rules',
      '3541 changes, but the limit of one transaction is 3540',
    ),
    // Fewer rules fit if they are large. Only etcd knows that limit.
    step('head -1200 big.rules | sed "s/dst-port /&$(seq -s , 60001 60063),/" >wide.rules'),
    step('midonet cli apply --dry-run wide.rules', 'more than etcd accepts in one request'),
  ])
})
