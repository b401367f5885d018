/**
 * One container, with any list and any traffic, tries to use up the masks, flows, connection entries, sensor entries
 * and upcalls of the eBPF datapath. An application on the same router must not notice.
 */
import test from 'ava'
import { openEbpfDatapath } from '../../../datapath/ebpf/ebpf-datapath.ts'
import { formatIp, formatMac } from '../../../packet/address.ts'
import { tcpSyn } from '../../../packet/tcp.ts'
import type { World } from '../../datapath/net.ts'
import { seed } from '../../effort.ts'
import fc from '../../fast-check.ts'
import { addApplication } from '../../isolation/applications.ts'
import { ethernet, ip, tcp, udp } from '../../isolation/frames.ts'
import { endpointAt, outside, Site } from '../../isolation/site.ts'
import { far, frameOf, manySubnets, Talk } from '../../isolation/talk.ts'
import { enterFreshNetwork, TapPort } from '../../lab/datapath/tap-port.ts'

const noisy = endpointAt(1, 2)
const [app, db] = [endpointAt(2, 2), endpointAt(2, 3)]
const [plain, other] = [endpointAt(2, 4), endpointAt(2, 5)]
const settings = { flowLimit: 6_000, portConnectionLimit: 500 }
const packets = 12_000

enterFreshNetwork()
const taps = new Map([noisy, app, db, plain, other, outside].map(({ id }) => [id, new TapPort(id)]))

function openWorld(hasSoftLimits: boolean) {
  const datapath = openEbpfDatapath({ sizes: { connections: 4_096, hasSoftLimits } })
  const world: World = {
    datapath,
    interfaces: [...taps.keys()],
    send: (name, frame) => taps.get(name)?.send(frame),
    take: () =>
      [...taps].flatMap(([name, tap]) => tap.take().map(({ frame }) => ({ name, frame }))),
    reopen: () => world,
  }
  const close = () => {
    for (const { number } of datapath.ports()) datapath.removePort(number)
    datapath.close()
  }
  return { world, close }
}

const subnets = manySubnets(256)
const anySuffix = fc.oneof(
  fc.constantFrom('', ':443', '/udp', '/icmp'),
  fc.integer({ min: 1, max: 60_000 }).map((port) => `:${port}`),
  fc.integer({ min: 1, max: 30_000 }).map((port) => `:${port}-${2 * port + 1}/udp`),
)
const anyList = fc.option(
  fc
    .uniqueArray(fc.tuple(fc.constantFrom(...subnets, 'internet', 'any'), anySuffix), {
      maxLength: 256,
      size: 'max',
      selector: ([peer]) => peer,
    })
    .map((entries) => entries.map(([peer, suffix]) => `${peer}${suffix}`)),
  { nil: undefined },
)

/** The floods, each of which returns its Nth frame. */
const floods = {
  addresses(n: number) {
    const to = far(formatIp(0x1400_0000 + n * 40_503))
    return frameOf(noisy, to, ip(noisy.ip, to.ip, 17, udp(7, 443)))
  },
  ports: (n: number) => frameOf(noisy, db, ip(noisy.ip, db.ip, 6, tcp(7, 1 + 5 * n, tcpSyn))),
  connections: (n: number) =>
    frameOf(noisy, outside, ip(noisy.ip, '20.0.0.9', 6, tcp(1024 + n, 443, tcpSyn))),
  macs: (n: number) =>
    ethernet(noisy.mac, formatMac(2 ** 41 + n), ip(noisy.ip, '10.1.0.99', 17, udp(7, 9))),
  protocols: (n: number) =>
    frameOf(
      noisy,
      plain,
      ip(noisy.ip, formatIp(0x1400_0000 + n * 65_537), n % 256, udp(n, n), { ttl: n % 7 }),
    ),
}

const anyNoise = fc.record({
  policy: fc.record({ ingress: anyList, egress: anyList }),
  kinds: fc.shuffledSubarray(Object.keys(floods) as (keyof typeof floods)[], { minLength: 2 }),
  isFirst: fc.boolean(),
  hasSoftLimits: fc.boolean(),
})

type Noise = typeof anyNoise extends fc.Arbitrary<infer Value> ? Value : never

/** Returns what the application has lost. */
async function lossesTo({ policy, kinds, isFirst }: Noise, world: World): Promise<string[]> {
  const site = await Site.open(
    (plan) => {
      plan.network(1)
      plan.uplink()
    },
    world,
    settings,
  )
  const { forwarder } = site
  const starts = [
    () => site.change((plan) => plan.container(noisy, { policy })),
    () =>
      site.change((plan) => {
        addApplication(plan, 2)
        for (const endpoint of [plain, other]) plan.container(endpoint)
      }),
  ]
  for (const start of isFirst ? starts : starts.toReversed()) {
    await start()
    while (forwarder.prepare());
  }
  const talks = () => [
    new Talk(site, app, db, 80),
    new Talk(site, app, far('192.0.2.2'), 8000),
    new Talk(site, far('44.1.1.1'), db, 443),
  ]
  const idle = talks()
  const losses = idle.every((talk) => talk.opens()) ? [] : ['a connection before the flood']
  const seen = new Set<number>()
  let asked = 0
  for (const kind of kinds) {
    for (let n = 0; n < packets; n++) {
      world.send(noisy.id, floods[kind](n))
      if (n % 1_000 !== 999) continue
      // The application's packet arrives behind the flood, and no prepared flow has its protocol.
      const first = ip(plain.ip, other.ip, 17, udp(50_000, 100 + ++asked), { ttl: 1 })
      world.send(plain.id, ethernet(plain.mac, 'ff:ff:ff:ff:ff:ff', [0x9000 + asked, first[1]]))
      world.send(plain.id, frameOf(plain, other, first))
      while (forwarder.round(64) > 0);
      const received = world.take().filter(({ name, frame }) => name === other.id && frame[6] === 2)
      if (received.length < 2) losses.push(`a first packet during the flood of ${kind}`)
      forwarder.tick()
    }
    if (!idle.every((talk) => talk.continues())) losses.push(`an idle connection to ${kind}`)
    if (!talks().every((talk) => talk.opens())) losses.push(`a new connection to ${kind}`)
    while (forwarder.traffic.step(true));
    for (const { route } of forwarder.traffic.take(true))
      if (route?.from === plain.id) seen.add(route.sent.dstPort ?? 0)
  }
  if (seen.size < asked) losses.push(`${asked - seen.size} of ${asked} entries in midonet flows`)
  const blamed = JSON.stringify(forwarder.status().problems)
  if (/c2-/.test(blamed)) losses.push(`its status without problems: ${blamed}`)
  reported.push(...forwarder.status().problems.map(({ code }) => code))
  return losses
}

const reported: string[] = []

test(`an application loses nothing to a noisy container (SEED=${seed})`, async (t) => {
  t.timeout(1_800_000)
  const kinds = Object.keys(floods) as Noise['kinds']
  const egress = subnets.map((subnet, at) => `${subnet}:${400 + (at % 100)}`)
  const worst = [false, true].flatMap((hasSoftLimits): Noise[] => [
    { policy: { ingress: egress, egress }, kinds, isFirst: true, hasSoftLimits },
    { policy: { ingress: undefined, egress: ['any'] }, kinds, isFirst: false, hasSoftLimits },
  ])
  await fc.assert(
    fc.asyncProperty(anyNoise, async (noise) => {
      const { world, close } = openWorld(noise.hasSoftLimits)
      const losses = await lossesTo(noise, world).finally(close)
      if (losses.length > 0)
        throw new Error(`the application lost ${[...new Set(losses)].join(', ')}`)
    }),
    { numRuns: 200, examples: worst.map((options) => [options]), endOnFailure: true },
  )
  for (const code of ['flows-unprepared', 'flow-limit', 'sensor-limit', 'port-connection-limit'])
    t.true(reported.includes(code), `no flood has caused ${code}`)
})
