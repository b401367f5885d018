/**
 * The examples of the README, the tutorials and some guides, run as written on two Docker hosts.
 * A block runs on host 1 unless its first line is "# On host 2" or "# On both hosts".
 * The commands of the README's quick start are run by quickstart.test.ts.
 */
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { built, project } from '../../../packaging/project.ts'
import { fixture } from '../../fixture.ts'
import { Engine, hostAddress, image, outsideAddress } from '../../lab/engine.ts'
import { sh } from '../../lab/hosts.ts'
import { type Example, examplesOf, outputPattern } from '../../lab/manual.ts'
import { eventually } from '../../wait.ts'

/** The commands of the Debian package, in the host's private mount namespace. */
const install = `mkdir -p /run/bin /run/work /run/etc/upper /run/etc/work
mount -t overlay -o lowerdir=/etc,upperdir=/run/etc/upper,workdir=/run/etc/work overlay /etc
mount -t tmpfs tmpfs /var/lib/etcd
mkdir -p /etc/midonet
printf '#!/bin/sh\\nexec ${process.execPath} ${join(built, 'cli.js')} "$@"\\n' >/run/bin/midonet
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

/** Backs up a topology that has a router, deletes the router, and restores it. */
async function backUpAndRestore(t: ExecutionContext, store: string): Promise<void> {
  const cli = (command: string, output?: string) => ({
    commands: `midonet cli -e '${command}'`,
    output,
  })
  await follow(t, [
    cli('router create name saved'),
    ...examplesOf(backupGuide, `Back up ${store}`),
    cli('router saved delete'),
    ...examplesOf(backupGuide, `Restore ${store}`),
    cli('router list', 'name saved'),
  ])
}

test.serial('backup and restore of the embedded store', async (t) => {
  await backUpAndRestore(t, 'the embedded store')
})

test.serial('the multi-host tutorial, then backup and restore of its etcd', async (t) => {
  await follow(t, examplesOf('docs/tutorial/multi-host.md'))
  await backUpAndRestore(t, 'etcd')
})
