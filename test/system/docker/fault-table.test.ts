/**
 * The fault table on one host. The long run has all rows and the default timers.
 *
 *   outside ── host ── router site ─┬─ shop: client, web (published as 8080), guarded, VIP 203.0.113.7
 *                                   └─ tiny: a /29
 */

import test from 'ava'
import type { Status } from '../../../diagnostics/status/status.ts'
import { isFullSize, isLong } from '../../effort.ts'
import { midonetCommand } from '../../lab/bundle.ts'
import { Engine, hostAddress, image, outsideAddress } from '../../lab/engine.ts'
import { type Fault, type Probe, runFault } from '../../lab/hosts/fault-table.ts'
import { timers } from '../../lab/timers.ts'
import { post } from '../../socket-request.ts'

const [web, vip] = ['10.1.0.10', '203.0.113.7']
const connectionLimit = 64
const store = '/var/lib/midonet/store'

let engine: Engine

const sh = async (script: string) => (await engine.sh(script)).trim()
const docker = (words: string) => engine.mustDocker(...words.split(' '))
const restart = (container: string) => () => docker(`restart -t 0 ${container}`)
const inside = (container: string, script: string) => async () =>
  sh(`nsenter -n -t ${await engine.pidOf(container)} sh -ec '${script}'`)

async function cli(...commands: readonly string[]): Promise<void> {
  const { code, stderr } = await engine.midonet(
    'cli',
    ...commands.flatMap((command) => ['-e', command]),
  )
  if (code !== 0) throw new TypeError(stderr)
}

test.before(async () => {
  engine = await Engine.start([], {
    MIDONET_STORE: `leveldb:${store}`,
    MIDONET_PORT_CONNECTION_LIMIT: String(connectionLimit),
    NODE_OPTIONS: `--import ${new URL('../../lab/programs/worker-killer.js', import.meta.url).href}`,
    ...(!isFullSize && timers({ reconcile: 1_000, confirm: 500, grace: 2_000, gatewayCheck: 500 })),
  })
  const create = 'network create -d midonet -o org.midonet.router=site --subnet'
  await docker(`${create} 10.1.0.0/24 shop`)
  await engine.sleeper('client', 'shop', '--ip', '10.1.0.20')
  await engine.mustDocker(
    ...['run', '-d', '--name', 'web', '--network', 'shop', '--ip', web, '-p', '8080:80', image],
    ...['sh', '-c', 'echo web >/www/index.html; httpd -p 80 -h /www; exec sleep 1000000'],
  )
  if (!isLong) return
  await docker(`${create} 10.2.0.0/29 tiny`)
  await cli(
    ...['chain create name closed', 'load-balancer create name front router site'],
    'health-monitor create name tcp delay 1 timeout 1 max-retries 2',
    'load-balancer front create pool name all',
    `load-balancer front pool all create member address ${web} protocol-port 80`,
    `load-balancer front pool all create vip address ${vip} protocol-port 80`,
  )
  // The flow of this connection to the host must not capture the replies to later health checks.
  await engine.exec('web', 'nc', '10.1.0.1', '9')
  await cli('load-balancer front pool all set health-monitor tcp')
  await engine.sleeper('guarded', 'name=shop,driver-opt=org.midonet.security-groups=closed')
})

test.afterEach.always('show the log of the agent', (t) => {
  if (!t.passed) t.log(engine.log('node'))
})

test.after.always(() => engine?.close())

const fetchFrom =
  (container: string, address: string): Probe =>
  async (seconds) => {
    const enter = ['nsenter', '-n', '-t', await engine.pidOf(container)]
    return (await engine.fetchWithin(seconds, address, 80, ...enter)).stdout === 'web\n'
  }
const peer = fetchFrom('client', web)
const egress: Probe = (seconds) => engine.reaches('client', outsideAddress, seconds)
const published: Probe = async (seconds) =>
  (await engine.fetchWithin(seconds, hostAddress, 8080, 'ip', 'netns', 'exec', 'outside'))
    .stdout === 'web\n'
const start: Probe = async () =>
  (await engine.docker('run', '--rm', '--network', 'tiny', image, 'true')).code === 0

/** Shell expressions for the host end of the uplink, and for the link of a container. */
const uplink = '$(basename /sys/class/net/mu*)'
const linkOf = (container: string) =>
  `mn$(docker inspect -f '{{.NetworkSettings.Networks.shop.EndpointID}}' ${container} | cut -c -11)`

/** Runs the commands at the end of a problem's message. */
const followRemedy = (message: string) => sh(message.replace(/^.*(run|your firewall): /, ''))

const nftChain = (rules: string) =>
  `nft 'table inet admin { chain fw { type filter hook forward priority 0; ${rules}; }; }'`

function foreignFirewall(name: string, breaks: Probe, inject: string, remove: string): Fault {
  const undo = async (message: string) => {
    await followRemedy(message)
    if (!(await breaks(5))) throw new TypeError(`the remedy does not help: ${message}`)
    await sh(remove)
  }
  return { name, breaks, inject, problem: 'firewall-drops-traffic', undo }
}

async function restartAgent(script: string): Promise<void> {
  await engine.stopAgent()
  await sh(script)
  await engine.startAgent()
}

async function deleteFlows(): Promise<void> {
  for (const line of (await engine.dpctl('dump-flows')).split('\n').filter(Boolean)) {
    const words = [line.split(', packets:')[0]]
    // A flow may have expired in the meantime.
    await engine.post('/dpctl', { command: 'del-flow', words }).catch((error: Error) => {
      if (!error.message.includes('not found')) throw error
    })
  }
}

/** Sends a driver call for a running container's endpoint, as a Docker that has lost track of it would. */
const wrongCall = (call: string, container: string) => async () => {
  const format = '{{json .NetworkSettings.Networks.shop}}'
  const { NetworkID, EndpointID } = JSON.parse(
    await engine.mustDocker('inspect', '-f', format, container),
  )
  const socket = `/proc/${engine.pid}/root/run/docker/plugins/midonet.sock`
  await post(socket, `/NetworkDriver.${call}`, { NetworkID, EndpointID })
}

const fillers = [1, 2, 3, 4, 5].map((number) => `filler${number}`)
const removeTable = 'nft delete table inet admin'

const repaired: readonly Fault[] = [
  {
    name: 'the uplink is deleted',
    breaks: egress,
    inject: `ip link del ${uplink}`,
    repair: /: created/,
  },
  {
    name: 'the uplink is set down',
    breaks: egress,
    inject: `ip link set ${uplink} down`,
    repair: /set up/,
  },
  {
    name: "the uplink's addresses are removed",
    breaks: egress,
    inject: `ip address flush dev ${uplink}`,
    repair: /address \S+ added/,
  },
  {
    name: 'the route to the subnet is removed',
    breaks: published,
    inject: 'ip route del 10.1.0.0/24',
    repair: /route to 10\.1\.0\.0\/24 set/,
  },
  {
    name: 'the nftables table is flushed',
    breaks: published,
    inject: 'nft flush table inet midonet',
    repair: /table inet midonet restored/,
    isQuick: true,
  },
  {
    name: 'the nftables table is deleted',
    breaks: egress,
    inject: 'nft delete table inet midonet',
    repair: /table inet midonet restored/,
  },
  {
    name: 'the FORWARD chain is flushed under policy DROP',
    breaks: egress,
    inject: 'iptables -P FORWARD DROP; iptables -F FORWARD',
    repair: /rules for uplinks restored/,
  },
  {
    name: 'iptables rejects everything first',
    breaks: egress,
    inject: 'iptables -I FORWARD -j REJECT',
    repair: /rules for uplinks restored/,
  },
  {
    name: 'legacy iptables gets policy DROP',
    breaks: egress,
    inject: 'iptables-legacy -w -P FORWARD DROP',
    repair: /rules for uplinks restored/,
  },
  {
    name: 'IP forwarding is turned off',
    breaks: egress,
    inject: 'sysctl -w net.ipv4.ip_forward=0',
    repair: /IPv4 forwarding enabled/,
  },
  {
    name: 'forwarding is turned off on the uplink',
    breaks: egress,
    inject: `sysctl -w net/ipv4/conf/${uplink}/forwarding=0`,
    repair: /forwarding set to 1/,
  },
  {
    name: "a container's eBPF program is detached",
    breaks: peer,
    inject: async () =>
      sh(
        `${process.execPath} ${new URL('../../lab/programs/detach-child.js', import.meta.url).pathname} ${linkOf('client')}`,
      ),
    repair: /eBPF program attached again/,
    isQuick: true,
  },
  {
    name: 'all flows are deleted',
    breaks: peer,
    inject: deleteFlows,
    repair: undefined,
    isBrief: true,
  },
  {
    name: 'the forwarding worker is killed, and its flows are gone',
    breaks: peer,
    inject: async () => {
      await deleteFlows()
      await sh('kill -USR2 $(cat /run/midonet/agent.pid)')
    },
    repair: /restarted the forwarding worker/,
    isBrief: true,
  },
  ...['del midonet-up', 'del midonet-in', 'set midonet-up down', 'set midonet-in down'].map(
    (change): Fault => ({
      name: `the agent loses a TAP device: ip link ${change}`,
      breaks: peer,
      inject: async () => {
        await deleteFlows()
        await sh(`ip link ${change}`)
      },
      repair: /restarted the forwarding worker/,
      isBrief: true,
    }),
  ),
]

const reported: readonly Fault[] = [
  {
    name: 'the store is lost',
    breaks: peer,
    inject: async () => {
      await restartAgent(`mv ${store} ${store}.lost`)
      // The flows of the previous agent would keep this one connection working.
      await deleteFlows()
    },
    problem: 'networks-not-in-store',
    undo: () => restartAgent(`rm -r ${store}; mv ${store}.lost ${store}`),
  },
  {
    name: 'the store loses one endpoint',
    breaks: peer,
    inject: wrongCall('DeleteEndpoint', 'client'),
    problem: 'container-endpoint-missing',
    undo: restart('client'),
  },
  {
    name: "a container's link is deleted",
    breaks: peer,
    inject: `ip link del ${linkOf('client')}`,
    problem: 'container-link-missing',
    undo: restart('client'),
  },
  {
    name: "a container's link is set down",
    breaks: peer,
    inject: `ip link set ${linkOf('client')} down`,
    problem: 'container-link-down',
    undo: followRemedy,
    isQuick: true,
  },
  {
    name: "a container's interface is set down",
    breaks: peer,
    inject: inside('client', 'ip link set eth0 down'),
    problem: 'container-interface-down',
    undo: restart('client'),
  },
  {
    name: "a container's address is removed",
    breaks: peer,
    inject: inside('client', 'ip address flush dev eth0'),
    problem: 'container-address-missing',
    undo: restart('client'),
  },
  {
    name: "a container's default route is removed",
    breaks: egress,
    inject: inside('client', 'ip route del default'),
    problem: 'container-route-missing',
    undo: inside('client', 'ip route add default via 10.1.0.1'),
  },
  {
    name: 'a container takes the address of another',
    breaks: peer,
    inject: inside('client', `ip address add ${web}/32 dev eth0`),
    problem: 'address-duplicate',
    undo: inside('client', `ip address del ${web}/32 dev eth0`),
    isQuick: true,
  },
  {
    name: 'a published port is lost',
    breaks: published,
    inject: wrongCall('RevokeExternalConnectivity', 'web'),
    problem: 'port-not-published',
    undo: restart('web'),
    isQuick: true,
  },
  {
    ...foreignFirewall(
      'an nftables chain has policy drop',
      egress,
      nftChain('policy drop; iifname "docker0" accept'),
      removeTable,
    ),
    isQuick: true,
  },
  foreignFirewall(
    'an nftables rule drops inbound traffic',
    published,
    nftChain('iifname "eth0" ct state new drop'),
    removeTable,
  ),
  foreignFirewall(
    'an iptables rule drops the subnet',
    egress,
    'iptables -N ADMIN; iptables -A ADMIN -s 10.0.0.0/8 -j DROP; iptables -I FORWARD -j ADMIN',
    'iptables -D FORWARD -j ADMIN; iptables -F ADMIN; iptables -X ADMIN',
  ),
  {
    name: 'forwarding is turned off on the external interface',
    breaks: published,
    inject: 'sysctl -w net.ipv4.conf.eth0.forwarding=0',
    problem: 'forwarding-disabled',
    undo: followRemedy,
  },
  {
    name: 'all addresses of a network are in use',
    breaks: start,
    inject: async () => {
      for (const name of fillers) await engine.sleeper(name, 'tiny')
    },
    problem: 'address-pool-exhausted',
    undo: () => engine.mustDocker('rm', '-f', ...fillers),
  },
  {
    name: 'a container reaches its connection limit',
    breaks: fetchFrom('guarded', web),
    inject: () =>
      engine.mustDocker(
        'exec',
        '-d',
        'guarded',
        'sh',
        '-c',
        `for i in $(seq ${2 * connectionLimit}); do sleep 50 | nc ${web} 80 & done; wait`,
      ),
    problem: 'port-connection-limit',
    undo: restart('guarded'),
  },
  {
    name: 'all members of a pool are down',
    breaks: fetchFrom('client', vip),
    inject: inside('web', 'iptables -A INPUT -p tcp --dport 80 -j DROP'),
    problem: 'pool-no-healthy-member',
    undo: inside('web', 'iptables -F INPUT'),
  },
  {
    name: 'the router is disabled',
    breaks: egress,
    inject: () => cli('router site set state down'),
    problem: 'router-down',
    undo: () => cli('router site set state up'),
  },
]

for (const fault of [...repaired, ...reported])
  if (isLong || fault.isQuick) test.serial(fault.name, (t) => runFault(t, engine, fault))

test.serial('status finds a new fault without waiting for a periodic check', async (t) => {
  const codes = async () => {
    const { problemDetails = [] }: Status = JSON.parse(
      (await engine.midonet('status', '--json')).stdout,
    )
    return problemDetails.map(({ code }) => code)
  }
  await sh(`ip link set ${linkOf('client')} down; ${nftChain('policy drop')}`)
  t.deepEqual(await codes(), ['firewall-drops-traffic', 'container-link-down'])
  await sh(`ip link set ${linkOf('client')} up; ${removeTable}`)
  t.deepEqual(await codes(), [])
})

test.serial(
  'a name with control characters is escaped in all text, and exact in JSON',
  async (t) => {
    const name = 'x\u001b[31m\u202e\nFORGED'
    const options = ['--subnet', '10.9.0.0/24', '--label', 'org.midonet.router=a']
    const id = await engine.mustDocker('network', 'create', '-d', 'midonet', ...options, name)
    t.teardown(() => sh(`docker rm -f odd; docker network rm ${id}`))
    await engine.sleeper('odd', id)
    await engine.reaches('odd', '10.9.0.1')
    const escaped = String.raw`x\u001b[31m\u202e\nFORGED`
    const named = [
      'status',
      'status --verbose',
      'doctor',
      'cli -e network list',
      'trace odd web:80',
    ]
    for (const command of [...named, 'flows', `cli -e bridge ${id} delete`]) {
      const { stdout, stderr } = await engine.midonet(...command.split(' '))
      t.notRegex((stdout + stderr).replaceAll('\n', ''), /[\p{Cc}\p{Bidi_Control}]/u, command)
      t.notRegex(stdout + stderr, /^FORGED/m, command)
      if (named.includes(command))
        t.true(stdout.includes(escaped), `${command}: ${stdout}${stderr}`)
    }
    const { networks }: Status = JSON.parse((await engine.midonet('status', '--json')).stdout)
    t.true(networks.some((network) => network.name === name))
  },
)

test.serial(
  'a slow reader of a pipe receives all output, and a reader may stop early',
  async (t) => {
    const ids = Array.from({ length: 900 }, (_, number) => `${'v'.repeat(50)}${number}`)
    const balancer = { id: 'many', name: 'm'.repeat(60), adminUp: false }
    const pool = { id: 'many', loadBalancer: 'many', adminUp: true }
    const vips = ids.map((id, port) => ({
      id,
      loadBalancer: 'many',
      pool: 'many',
      address: vip,
      protocol: 'udp',
      port,
      persistence: 'none',
      adminUp: true,
    }))
    await engine.put(
      ['loadBalancer', balancer],
      ['balancerPool', pool],
      ...vips.map((vip) => ['vip', vip] as const),
    )
    t.teardown(() => cli('delete load-balancer many'))
    for (const command of [
      'status',
      'status --json',
      'cli -e load-balancer many pool many list vip',
    ]) {
      const slowly = `${midonetCommand} ${command} | (head -c 1 >/dev/null; sleep 0.3; grep -c ${vip})`
      t.true(Number(await sh(slowly)) >= ids.length, command)
      t.is(await sh(`(${midonetCommand} ${command} | head -c 1 >/dev/null) 2>&1`), '', command)
    }
  },
)

if (isLong) {
  test.serial('a killed agent is the one problem that status and doctor report', async (t) => {
    await deleteFlows()
    await engine.stopAgent('KILL')
    t.false(await peer(1))
    t.regex((await engine.midonet('status')).stderr, /the agent is not running/)
    t.regex((await engine.midonet('doctor')).stdout, /^PROBLEM +agent .*\n1 problem\n$/s)
    // The kernel gives up the probe's ARP request after 3 s, and fails all connections that wait for it.
    await inside('client', 'ip neighbor flush dev eth0')()
    await engine.startAgent()
    t.true(await peer(5))
  })

  test.serial('containers that start and stop are never a problem', async (t) => {
    const run = `docker run --rm --network shop -p 80 ${image} sleep`
    let isRunning = true
    const churn = sh(`for n in 0 1 2 4; do (for i in 1 2 3 4 5 6; do ${run} $n; done) & done
      docker restart -t 4 web; docker network connect tiny web; docker network disconnect tiny web; wait`).finally(
      () => {
        isRunning = false
      },
    )
    const seen = new Set<string>()
    while (isRunning) {
      const { problemDetails = [] }: Status = JSON.parse(
        (await engine.midonet('status', '--json')).stdout,
      )
      // The pool's only member really is down while it restarts.
      for (const { code, message } of problemDetails)
        if (code !== 'pool-no-healthy-member') seen.add(message)
    }
    await churn
    t.deepEqual([...seen], [])
  })
}
