/** The check of the TLS server name over time, for every datapath. */
import type { TestFn } from 'ava'
import { putPolicy } from '../../driver/model/policy/policy.ts'
import type { ForwarderDependencies } from '../../forwarder/forwarder.ts'
import { tcpAck, tcpFin, tcpRst, tcpSyn } from '../../packet/tcp.ts'
import type { Policy } from '../../topology/policy/list.ts'
import type { World } from '../datapath/net.ts'
import { hello, helloMessage, records, serverNames } from './client-hello.ts'
import { Site } from './site.ts'
import { hostile, web } from './suite.ts'
import { serverAt, TlsLink } from './tls-link.ts'

/** The hellos of two sites on one server, and a list that allows both. */
export const [first, second] = [hello('a.example'), hello('b.example')]
export const both = { egress: ['a.example:443', 'b.example:443'] }

/** Opens a site whose container has resolved both names and their wildcard. */
export async function openSite(
  world: World,
  policy: Policy,
  settings: Partial<ForwarderDependencies> = {},
): Promise<Site> {
  const site = await Site.open(
    (plan) => {
      plan.network(1)
      plan.uplink()
      plan.container(hostile, { policy })
      plan.container(web)
    },
    world,
    settings,
  )
  for (const name of ['a.example', 'b.example', '*.example'])
    site.setResolved(hostile, name, Object.values(serverAt))
  return site
}

/** Replaces the egress list of the container. */
export function setList(site: Site, egress: string[]): Promise<void> {
  return site.change(({ draft }) => {
    const [before, port] = [draft.get('endpoint', hostile.id), draft.get('port', hostile.id)]
    if (before === undefined || port === undefined) return
    const endpoint = { ...before, policy: { ...before.policy, egress } }
    draft.put('endpoint', endpoint)
    draft.put('port', { ...port, ...putPolicy(draft, endpoint, () => []) })
  })
}

/** Returns whether a segment is a reset. */
export const isReset = ({ flags }: { flags: number }) => (flags & tcpRst) !== 0

/** Returns and clears the record of names. */
export function seen({ forwarder }: Site): readonly string[] {
  forwarder.tls.tick()
  return forwarder.tls.names
    .take(true)
    .map(({ verdict, name, isSilent }) => `${verdict} ${isSilent ? '?' : name}`)
}

type Open = (policy: Policy) => Promise<Site>

/** Registers the tests. */
export function testServerNames(test: TestFn, world: () => World): void {
  const open: Open = (policy) => openSite(world(), policy)
  testVerified(test, open)
  testEdits(test, open)
  testDenied(test, open)
  testOpenings(test, open)
}

function testVerified(test: TestFn, open: Open): void {
  for (const family of ['ip', 'ip6'] as const)
    for (const ingress of [undefined, []]) {
      const variant = `${family}, ${ingress ? 'with' : 'without'} an ingress list`

      test.serial(
        `a verified connection needs no agent, but its ports do not serve another (${variant})`,
        async (t) => {
          const link = new TlsLink(await open({ egress: ['*.example:443'], ingress }), family)
          t.true(link.open(first))
          link.hasAgent = false
          t.true(link.write(first.length, [1, 2, 3]))
          t.true(link.acknowledge(first.length + 3))
          t.false(link.open(hello('other.test')))
          link.hasAgent = true
          link.fromClient({ flags: tcpRst, sequence: 104 + first.length })
          t.true(link.connect())
          t.false(link.write(0, hello('other.test')))
        },
      )

      test.serial(
        `a removed entry ends only the connections with its name (${variant})`,
        async (t) => {
          const site = await open({ ...both, ingress })
          const [kept, ended] = [new TlsLink(site, family, 1_001), new TlsLink(site, family, 1_002)]
          t.true(kept.open(first) && ended.open(second))
          await setList(site, ['a.example:443'])
          t.true(kept.acknowledge(first.length) && kept.write(first.length, [1]))
          t.false(ended.write(second.length, [1]))
          t.true(ended.atClient.some(isReset))
        },
      )
    }
}

function testEdits(test: TestFn, open: Open): void {
  test.serial('a connection outlives its entry if a wildcard takes its place', async (t) => {
    const site = await open(both)
    const link = new TlsLink(site)
    t.true(link.open(first) && link.write(first.length, [1]))
    await setList(site, ['*.example:443'])
    t.true(link.write(first.length + 1, [2]) && link.acknowledge(first.length + 2))
    link.hasAgent = false
    t.true(link.write(first.length + 2, [3]))
  })

  test.serial('a connection outlives its wildcard if its name takes that place', async (t) => {
    const site = await open({ egress: ['*.example:443'], ingress: [] })
    const split = records(helloMessage(serverNames('a.example')), 30)
    const links = [first, split, second].map((bytes, at) => {
      const link = new TlsLink(site, 'ip', 1_000 + at)
      t.true(link.open(bytes) && link.write(bytes.length, []))
      return link
    })
    await setList(site, ['a.example:443'])
    t.deepEqual(
      links.map((link) => link.write(500, [1])),
      [true, true, false],
    )
  })

  test.serial("a server's packet ends a connection whose entry was removed", async (t) => {
    const site = await open({ ...both, ingress: [] })
    const link = new TlsLink(site)
    t.true(link.open(second) && link.write(second.length, [1]))
    await setList(site, ['a.example:443'])
    link.fromServer({
      flags: tcpAck,
      sequence: 901,
      acknowledgment: 102 + second.length,
      data: [7],
    })
    t.true(link.atClient.every(({ data }) => data.length === 0))
    t.true(link.atClient.some(isReset) && link.atServer.some(isReset))
  })

  test.serial(
    'a connection that was not checked ends when its entry begins to check',
    async (t) => {
      const site = await open({ egress: ['b.example:443/tcp'] })
      const link = new TlsLink(site)
      t.true(link.open(second))
      await setList(site, ['a.example:443'])
      t.false(link.write(second.length, first))
      t.true(link.atClient.some(isReset))
    },
  )

  test.serial(
    'a container can reply to a client that has the address and port of an entry',
    async (t) => {
      const link = new TlsLink(await open(both))
      t.true(link.fromServer({ flags: tcpSyn, sequence: 900 }))
      t.true(link.fromClient({ flags: tcpSyn | tcpAck, sequence: 100, acknowledgment: 901 }))
      t.true(link.acknowledge(0) && link.write(0, [1, 2, 3]))
    },
  )
}

function testDenied(test: TestFn, open: Open): void {
  test.serial('a denied name resets both ends, and is recorded', async (t) => {
    const site = await open({ egress: ['a.example:443'] })
    for (const [at, bytes] of [second, [...Buffer.from('SSH-2.0')]].entries()) {
      const link = new TlsLink(site, 'ip', 1_000 + at)
      t.false(link.open(bytes))
      t.like(link.atServer.at(-1), { flags: tcpRst, sequence: 101, data: [] })
      t.like(link.atClient.at(-1), { flags: tcpRst, sequence: 901 })
    }
    t.deepEqual(seen(site), ['denied b.example', 'denied '])
    t.deepEqual(site.forwarder.takeDenials(), [], 'a connection has one record')
  })

  test.serial('a listed name does not pass to the address of another listed name', async (t) => {
    const site = await open(both)
    site.setResolved(hostile, 'b.example', [serverAt.ip], false)
    t.false(new TlsLink(site).open(second))
  })

  test.serial('a connection that an unchecked entry allows is not read', async (t) => {
    const site = await open({ egress: ['a.example:443', 'b.example:443/tcp'] })
    t.true(new TlsLink(site).open([...Buffer.from('SSH-2.0')]))
    t.deepEqual(seen(site), [])
  })
}

function testOpenings(test: TestFn, open: Open): void {
  test.serial('a client can repeat its last bytes after both ends have sent a FIN', async (t) => {
    const site = await open(both)
    const link = new TlsLink(site)
    const flags = tcpFin | tcpAck
    const last = { flags, sequence: 101 + first.length, acknowledgment: 901, data: [1] }
    t.true(link.open(first) && link.fromClient(last))
    t.true(link.fromServer({ flags, sequence: 901, acknowledgment: 101 + first.length }))
    site.forwarder.tls.tick()
    t.true(link.fromClient(last))
    t.false(link.atClient.some(isReset))
  })

  test.serial(
    'each part of a hello passes at once, because the client may wait for its acknowledgment',
    async (t) => {
      const link = new TlsLink(await open(both))
      t.true(link.connect())
      for (let at = 0; at < first.length; at += 10)
        t.true(
          link.write(at, first.slice(at, at + 10)) &&
            link.acknowledge(Math.min(at + 10, first.length)),
        )
      link.hasAgent = false
      t.true(link.write(first.length, [1]))
    },
  )

  test.serial('a SYN for Multipath TCP is dropped', async (t) => {
    const link = new TlsLink(await open(both))
    t.false(
      link.fromClient({ flags: tcpSyn, sequence: 100, tcpOptions: [2, 4, 5, 180, 30, 4, 1, 1] }),
    )
    t.true(link.fromClient({ flags: tcpSyn, sequence: 100, tcpOptions: [2, 4, 30, 30] }))
  })

  test.serial(
    'a late SYN-ACK does not let other bytes continue the start of a hello',
    async (t) => {
      const link = new TlsLink(await open({ egress: ['a.example:443'] }))
      const cut = Buffer.from(first).indexOf('a.example') + 1
      t.true(link.connect() && link.write(0, second.slice(0, cut)))
      link.fromClient({ flags: tcpSyn, sequence: 7 })
      link.connect()
      t.false(link.write(0, first))
    },
  )
}
