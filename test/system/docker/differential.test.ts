/**
 * A differential test of `midonet trace` and `midonet flows`. In seeded random set-ups of two hosts, every source
 * really connects to every destination, and both commands must describe what happened.
 *
 * The outside accepts connections to any private address. A connection that leaks there is therefore answered by
 * the wrong server, instead of failing like a denied one.
 */
import test, { type ExecutionContext } from 'ava'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import type { PathResponse } from '../../../trace/between.ts'
import type { FlowLine } from '../../../traffic/history/history.ts'
import { isFullSize, seed } from '../../effort.ts'
import { DockerCluster } from '../../lab/cluster/docker-hosts.ts'
import { hostNamespaceOf, lookUp, MockUpstream, setResolvers } from '../../lab/dns-upstream.ts'
import {
  type Container,
  createSetup,
  records,
  type Setup,
} from '../../lab/docker/differential-setup.ts'
import { type Engine, hostAddress, outsideAddress } from '../../lab/engine.ts'
import { underlayOf } from '../../lab/hosts.ts'
import { type Random, randomOf } from '../../lab/random.ts'
import { Arrivals } from '../../lab/traffic/arrivals.ts'
import { ports, Responder } from '../../lab/traffic/responder.ts'
import { waitFor } from '../../wait.ts'

const size = { containers: 11, pairs: isFullSize ? 2_000 : 200 }
/**
 * The connections to a pool in which some members fail. Each needs several upcalls, which compete with the traces.
 * On a busy machine, a burst of all of them would delay the other probes beyond their timeout.
 */
const poolAttempts = { atOnce: 8, most: 40 }
const [hostAddress6, outsideAddress6] = ['2001:db8::1', '2001:db8::2']
const servicesOfContainers = [
  ['tcp', ports.tcp[0]],
  ['tcp', ports.tcp[1]],
  ['udp', ports.udp],
] as const

const upstream = new MockUpstream(records)
let cluster: DockerCluster
let engines: readonly Engine[] = []

test.before(async () => {
  const prepare = async (engine: Engine) => {
    const { stderr } = await engine.run(
      'sh',
      '-ec',
      `ip address add ${hostAddress6}/64 dev eth0 nodad; ip route add default via ${outsideAddress6}
      ip -n outside address add ${outsideAddress6}/64 dev eth0 nodad
      for all in 10.0.0.0/8 172.16.0.0/12 203.0.113.0/24 fd00::/16; do ip -n outside route add local $all dev lo; done`,
    )
    if (stderr !== '') throw new RangeError(stderr)
    await setResolvers(engine, '127.0.0.53')
    await upstream.listen('127.0.0.53', 53, hostNamespaceOf(engine))
  }
  cluster = await DockerCluster.open(2, { prepare, nameOf: (index) => `m${index}` })
  engines = cluster.engines
})
test.after.always(async () => {
  upstream.close()
  await cluster?.close()
})

function engine(index: number): Engine {
  const found = engines[index]
  if (found === undefined) throw new RangeError(`no engine ${index}`)
  return found
}

/** A container, a host or the outside of a host. */
type Source = Pick<Container, 'name' | 'host' | 'isOurs' | 'sockets'>

interface Probe {
  readonly source: Source
  /** The destination as `midonet trace` gets it, without the port. */
  readonly to: string
  readonly protocol: string
  readonly port: number
  /** The servers that the destination means, or undefined for an address, which means any server. */
  readonly servers?: readonly string[] | undefined
}

interface Outcome extends Probe {
  readonly path: PathResponse
  readonly address: string
  /** The server that replied to each attempt. */
  readonly replies: readonly (string | undefined)[]
  /** The containers at which a repetition of the request was captured. */
  readonly receivers?: readonly string[]
}

function probesOf({ containers, balancer }: Setup, source: Source, random: Random): Probe[] {
  const both = (to: string, port: number, servers?: readonly string[]) =>
    ['tcp', 'udp'].map((protocol) => ({ source, to, protocol, port, servers }))
  const isOutside = source.name === 'outside'
  const direct = containers.flatMap((other) => {
    if (other === source || isOutside || !(source.isOurs || other.isOurs)) return []
    // Only the host of a container on Docker's bridge knows its name.
    if (!other.isOurs && other.host !== source.host) return []
    const named = servicesOfContainers.map(([protocol, port]) => ({
      source,
      to: other.name,
      protocol,
      port,
      servers: [other.name],
    }))
    const address =
      other.addresses.findLast((address) => address.includes(':')) ??
      random.pick(other.addresses) ??
      ''
    const hasFamily =
      !address.includes(':') ||
      containers.some(
        (container) => container === source && container.addresses.some((own) => own.includes(':')),
      )
    const byAddress =
      hasFamily && source.isOurs
        ? [{ source, to: address, protocol: 'tcp', port: ports.tcp[0] }]
        : []
    return [
      ...named,
      ...(source.isOurs && random.below(4) === 0
        ? [{ source, to: other.name, protocol: 'icmp', port: 0, servers: [other.name] }]
        : []),
      ...byAddress,
    ]
  })
  const published = containers.flatMap(({ name, host, published: port, isOurs }) => {
    if (port === undefined || !(isOurs || source.isOurs) || (isOutside && host !== source.host))
      return []
    const isOwnPort = source.name === 'host' && host === source.host && isOurs
    const loopback = isOwnPort
      ? [...both('127.0.0.1', port, [name]), ...both('::1', port, [name]).slice(0, 1)]
      : []
    return [
      ...both(host === source.host ? hostAddress : underlayOf(host), port, [name]),
      ...loopback,
    ]
  })
  const members = balancer?.members.map(({ name }) => name)
  const balanced =
    balancer === undefined
      ? []
      : [
          ...both(hostAddress, balancer.hostPort, members),
          ...(source.isOurs ? both(balancer.address, ports.tcp[1]) : []),
        ]
  const external = source.isOurs
    ? [
        ...both('outside', ports.udp, ['outside']).slice(1),
        { source, to: 'outside', protocol: 'tcp', port: ports.tcp[0], servers: ['outside'] },
        { source, to: 'host', protocol: 'tcp', port: ports.tcp[1], servers: ['host'] },
      ]
    : []
  return [...direct, ...published, ...balanced, ...external]
}

async function traceOn(host: number, from: string, { to, protocol, port }: Probe) {
  const name = to.includes(':') && port !== 0 ? `[${to}]` : to
  const ends = {
    from,
    to: port === 0 ? name : `${name}:${port}/${protocol}`,
  }
  return (await engine(host).post('/path', ends)) as unknown as PathResponse
}

async function run(probe: Probe): Promise<Outcome> {
  const { source, to, protocol, port } = probe
  const from = source.name === 'outside' ? outsideAddress : source.name
  const path = await traceOn(source.host, from, probe)
  const address =
    /^request: \w+ \S+ -> \[?([^\]\s]+?)\]?(:\d+)?$/m.exec(
      port === 0 ? path.text.replace(/^request.*/m, '$&:0') : path.text,
    )?.[1] ?? ''
  // The long timeout detects a hang. The short one only has to exceed the time of a successful connection.
  // A request for a container on another router can leave the host, and the outside then answers it.
  const leavesHost = /host \S+: routed through eth0/.test(path.text)
  const withinMs = path.result === 'unreachable' && !leavesHost ? 1_500 : 10_000
  // The trace of a port on ::1 shows the connection of the agent's proxy.
  const dialed = to === '::1' ? to : address
  const attempt = async () =>
    protocol === 'icmp'
      ? (await engine(source.host).reaches(source.name, address, Math.floor(withinMs / 1000)))
        ? to
        : undefined
      : source.sockets.probe(protocol, dialed, port, withinMs)
  const { atOnce, most } = path.result === 'intermittent' ? poolAttempts : { atOnce: 1, most: 1 }
  const replies: (string | undefined)[] = []
  const outcome = { ...probe, path, address, replies }
  // The member is chosen at random, so one batch may miss the members that work or those that fail.
  do replies.push(...(await Promise.all(Array.from({ length: atOnce }, attempt))))
  while (replies.length < most && !agreesWithTrace(outcome))
  return outcome
}

/**
 * Resolves each name in a container and connects to its address. Returns those connections, and the traces that
 * contradict them: before and after the lookup, and on both hosts.
 */
async function runNames(source: Container) {
  const [outcomes, errors] = [[] as Outcome[], [] as string[]]
  const namespace = await engine(source.host).namespaceOf(source.name)
  const work = Object.entries(records).map(async ([name, [address]]) => {
    const trace = (to: string) =>
      Promise.all(
        engines.flatMap((engine) =>
          ports.tcp.map(async (port) => {
            const path = await engine.post('/path', { from: source.name, to: `${to}:${port}` })
            return { port, path: path as unknown as PathResponse }
          }),
        ),
      )
    const before = await trace(name)
    const { addresses } = await lookUp(namespace, dnsProxyAddress, name)
    const isResolved = addresses.length > 0
    const after = [...(await trace(name)), ...(isResolved ? await trace(address) : [])]
    for (const port of ports.tcp) {
      const probe = { source, to: address, protocol: 'tcp', port, servers: ['outside'] }
      const outcome = isResolved ? await run(probe) : undefined
      if (outcome !== undefined) outcomes.push(outcome)
      const isReached = outcome?.replies[0] !== undefined
      for (const { path } of [...before, ...after].filter((probe) => probe.port === port))
        if (path.result === (isReached ? 'unreachable' : 'reachable'))
          errors.push(`trace is wrong for ${name}, reached: ${isReached}; ${path.text}`)
    }
    const { typedVerdict, text } = before[source.host * ports.tcp.length]?.path ?? {}
    const cause = typedVerdict?.code === 'request-denied' ? typedVerdict.cause : undefined
    if ((cause?.code === 'policy' && cause.lookup === name) === isResolved)
      errors.push(`trace is wrong for the lookup of ${name}, resolved: ${isResolved}; ${text}`)
  })
  await Promise.all(work)
  for (const engine of engines) {
    const path = await engine.post('/path', { from: source.name, to: `${dnsProxyAddress}:53/udp` })
    if (path?.result === 'unreachable') errors.push(`trace is wrong for the proxy; ${path.text}`)
  }
  return { outcomes, errors }
}

function uncheckedIn({ typedVerdict }: PathResponse): readonly string[] {
  return typedVerdict.code === 'partly-checked'
    ? typedVerdict.unchecked.map(({ code }) => code)
    : []
}

/**
 * Returns whether the replies can neither confirm nor refute the verdict. An echo reply does not name its sender.
 * A trace that cannot read the routes of a remote server claims only that the request arrives there.
 */
function needsCapture({ path, protocol, replies }: Outcome): boolean {
  const { typedVerdict } = path
  if (replies.includes(undefined)) return uncheckedIn(path).includes('container-routes')
  const cause = typedVerdict.code === 'request-denied' ? typedVerdict.cause.code : ''
  return protocol === 'icmp' && ['separate-routers', 'not-routed'].includes(cause)
}

/** Repeats a request while no other is under way, and returns the containers that it reaches. */
async function capture(arrivals: Arrivals, { source, protocol, address, port, path }: Outcome) {
  const isDenied = path.result === 'unreachable'
  arrivals.take()
  if (protocol === 'icmp')
    await engine(source.host).reaches(source.name, address, isDenied ? 10 : 1)
  // The client gives up before it retransmits, so that its request cannot pass for the next one.
  else await source.sockets.probe(protocol, address, port, 50)
  const receivers = [...arrivals.take()]
  const hasArrived = async () => receivers.push(...arrivals.take()) > 0
  if (!isDenied) await waitFor(`the delivery in ${path.text}`, hasArrived, true)
  return receivers
}

/** Follows the advice of a trace to run it on the server's host. Returns that trace if it has a verdict. */
async function traceAtServer(outcome: Outcome): Promise<Outcome | undefined> {
  const { source, address } = outcome
  if (!uncheckedIn(outcome.path).includes('container-routes')) return undefined
  const host = 1 - source.host
  const isPublished = address === underlayOf(host)
  // Both hosts have the same external address, and each has its own bridge network and its own outside.
  if (!isPublished && (!source.isOurs || address === hostAddress)) return undefined
  const from = isPublished ? underlayOf(source.host) : source.name
  const path = await traceOn(host, from, outcome)
  return ['reachable', 'unreachable'].includes(path.result) ? { ...outcome, path } : undefined
}

/** Returns the disagreements between the real connections and their traces. */
async function traceErrors(
  { containers }: Setup,
  outcomes: readonly Outcome[],
  count: (kind: string) => void,
): Promise<string[]> {
  const arrivals = new Arrivals()
  const judged: Outcome[] = []
  try {
    for (const { name, host, addresses } of containers)
      arrivals.watch(name, await engine(host).namespaceOf(name), addresses)
    for (const outcome of outcomes) {
      const atServer = await traceAtServer(outcome)
      if (atServer !== undefined) count(`${atServer.path.result} on the server's host`)
      for (const claim of atServer === undefined ? [outcome] : [outcome, atServer]) {
        const receivers = needsCapture(claim) && (await capture(arrivals, claim))
        if (receivers) count(`${claim.path.result} with a capture`)
        judged.push({ ...claim, ...(receivers && { receivers }) })
      }
    }
  } finally {
    arrivals.close()
  }
  return judged.flatMap((claim) =>
    agreesWithTrace(claim) ? [] : `trace is wrong for ${describe(claim)}`,
  )
}

/** Returns whether the verdict is what really happened. */
function agreesWithTrace(outcome: Outcome): boolean {
  const { path, replies, servers, receivers } = outcome
  const isMeant = (reply: string | undefined) =>
    reply !== undefined && (servers?.includes(reply) ?? true)
  const { result, typedVerdict } = path
  const codes = uncheckedIn(path)
  if (needsCapture(outcome)) return receivers?.some(isMeant) === (result !== 'unreachable')
  if (result === 'unreachable') return !replies.some(isMeant)
  if (typedVerdict.code === 'some-members-fail')
    return (
      (replies.some(isMeant) ||
        typedVerdict.unchecked === typedVerdict.members - typedVerdict.failing) &&
      !replies.every(isMeant)
    )
  if (result === 'reachable') return replies.every((reply) => isMeant(reply) && reply !== 'outside')
  if (codes.includes('external'))
    return replies.every((reply) => isMeant(reply) && reply === 'outside')
  if (codes.includes('unresolved')) return replies.every((reply) => reply === undefined)
  // This test has no firewall and no other obstacle in the parts that a trace cannot check.
  return (
    codes.every((code) => ['other-host', 'other-driver', 'container-routes'].includes(code)) &&
    replies.every(isMeant)
  )
}

/** Returns the disagreements between the real connections and the flows of their clients' host. */
function flowErrors(
  { containers, balancer }: Setup,
  outcomes: readonly Outcome[],
  lines: readonly FlowLine[],
): string[] {
  const isOf = ({ source, address, protocol, port }: Outcome, line: FlowLine) =>
    line.from === source.name &&
    line.dst === address &&
    line.protocol.replace('v6', '') === protocol &&
    line.port === port
  const isToMember = (line: FlowLine) =>
    balancer?.members.some(({ addresses }) => addresses.includes(line.dst)) === true
  const wrong = outcomes.flatMap((outcome) => {
    const { source, path, replies } = outcome
    if (!source.isOurs || path.result === 'intermittent') return []
    // The address of another tenant's container can be that of a neighbor, which then gets the packets.
    const isToNeighbor = (other: Outcome) =>
      other.source === source && other.address === outcome.address && !isSeparate(other)
    if (isSeparate(outcome) && outcomes.some(isToNeighbor)) return []
    // Each member of a pool has its own rules.
    const isBalanced = outcome.address === balancer?.address || outcome.port === balancer?.hostPort
    // A connection to a container's own address stays inside it. Another tenant's container can have that address too.
    const isLocal = replies[0] === source.name && path.ways[0]?.steps.length === 0
    const matching = lines.filter(
      (line) => isOf(outcome, line) && (!isLocal || line.to === source.name),
    )
    // A denied connection to the VIP is listed with its member. A client on two networks can have sent it from its
    // other address, so that it has a line of its own.
    const sender = /^request: \S+ (\S+) ->/m.exec(path.text)?.[1]
    const isThroughVip = (line: FlowLine) =>
      sender !== undefined && line.src !== sender && line.verdict === 'refused' && isToMember(line)
    const isOther = (line: FlowLine) => isThroughVip(line) || isMisroutedEchoReply(line)
    const own = matching.length > 1 ? matching.filter((line) => !isOther(line)) : matching
    if (!isBalanced && own.some((line) => contradictsPolicy(line, path)))
      return [`flows has ${JSON.stringify(own)} for ${describe(outcome)}`]
    // The lines of a container in observe mode are aggregated like denials.
    const isObserved = (own.length > 0 ? own : lines.filter(({ src }) => src === '')).some(
      (line) => line.from === source.name && line.verdict === 'observed',
    )
    const verdicts = isObserved ? ['passed'] : own.map(({ verdict }) => verdict)
    const isDenied = lines.some(
      (line) =>
        line.from === source.name &&
        line.verdict === 'refused' &&
        (line.src === '' ||
          line.protocol === 'arp' ||
          (outcome.address === balancer?.address && isToMember(line))),
    )
    const isUnsent = path.ways[0]?.steps.length === 0 || path.there?.outcome === 'park'
    const isRight =
      replies[0] !== undefined
        ? verdicts.join() === 'passed'
        : verdicts.join() === 'refused' ||
          (own.length === 0 && (isDenied || isUnsent)) ||
          // The line of an observed request describes only this host's datapath.
          isObserved ||
          // The request was delivered, and the reply was lost beyond this host.
          (verdicts.join() === 'passed' && isReplyUnseen(outcome))
    return isRight || (isUnsent && verdicts.length === 0)
      ? []
      : [`flows has ${JSON.stringify(matching)} for ${describe(outcome)}`]
  })
  const clients = new Set(outcomes.map(({ source }) => source.name))
  const ours = new Set(
    containers.filter(({ isOurs, name }) => isOurs && clients.has(name)).map(({ name }) => name),
  )
  const invented = lines.filter(
    (line) =>
      ours.has(line.from) &&
      line.src !== '' &&
      !['arp', 'dns'].includes(line.protocol) &&
      !isMisroutedEchoReply(line) &&
      !outcomes.some((outcome) => isOf(outcome, line)) &&
      !(line.verdict !== 'passed' && isToMember(line)),
  )
  return [
    ...wrong,
    ...invented.map((line) => `flows has a connection that was not made: ${JSON.stringify(line)}`),
  ]
}

/** A container on two networks can send an echo reply through the wrong one, which is really denied. */
function isMisroutedEchoReply({ protocol, causeCode }: FlowLine): boolean {
  return protocol.startsWith('icmp') && causeCode === 'container-spoofed-address'
}

function isSeparate({ path: { typedVerdict } }: Outcome): boolean {
  return typedVerdict.code === 'request-denied' && typedVerdict.cause.code === 'separate-routers'
}

/** Returns whether a line and a trace name different lists or entries as decisive. */
function contradictsPolicy(
  line: FlowLine,
  { typedVerdict, verdict, notes }: PathResponse,
): boolean {
  if (typedVerdict.code === 'request-denied' && typedVerdict.cause.code === 'policy')
    return line.verdict === 'refused' && !verdict.endsWith(`: ${line.cause}`)
  if (typedVerdict.code !== 'reachable') return false
  if (line.verdict === 'observed') return !notes.some((note) => note.includes('observe mode'))
  return line.allowedBy !== undefined && !notes.includes(`Allowed by ${line.allowedBy}.`)
}

/** `flows` does not know whether a UDP server replies, or how a container on another host routes its replies. */
function isReplyUnseen({ path: { typedVerdict }, protocol }: Outcome): boolean {
  if (typedVerdict.code === 'partly-checked')
    return typedVerdict.unchecked.some(({ code }) => code === 'container-routes')
  // The network has delivered a datagram that the server's kernel drops.
  if (typedVerdict.code === 'request-denied')
    return protocol !== 'tcp' && typedVerdict.cause.code === 'container-drops'
  return (
    typedVerdict.code === 'reply-denied' &&
    (protocol !== 'tcp' || typedVerdict.cause.code === 'address-resolution')
  )
}

function describe({ source, to, protocol, port, address, replies, path }: Outcome): string {
  const reason = protocol === 'tcp' ? source.sockets.failures.get(`${address} ${port}`) : undefined
  const failure = reason === undefined ? 'no reply' : `no reply (${reason})`
  const seen = [...new Set(replies)].map((reply) => reply ?? failure).join(', ')
  return `${source.name}@m${source.host} -> ${to} (${address}) ${protocol} ${port}: ${seen}; ${path.text}`
}

/** Runs the probes of one source after another, with a bounded number at a time. */
async function runAll(probes: readonly Probe[]): Promise<Outcome[]> {
  const [waiting, outcomes] = [[...probes], [] as Outcome[]]
  const work = async () => {
    for (let next = waiting.shift(); next !== undefined; next = waiting.shift())
      outcomes.push(await run(next))
  }
  await Promise.all(Array.from({ length: 32 }, work))
  return outcomes
}

/** Waits until both hosts know all containers and the balancer. */
async function converge({ containers }: Setup): Promise<void> {
  for (const engine of engines) {
    const missing = async () => {
      const known = new Set((await engine.objects('dockerName')).flatMap(({ names }) => names))
      return containers.flatMap(({ name, isOurs }) => (isOurs && !known.has(name) ? [name] : []))
    }
    await waitFor('the names of all containers', missing, [])
    const published = async () =>
      (await engine.run('nft', 'list', 'table', 'inet', 'midonet')).stdout
    await waitFor('the published VIPs', published, /udp dport 9000 counter/)
  }
}

let round = 0

/** Compares set-ups until `wanted` pairs have been tried. Each of `kinds` must occur among the verdicts. */
async function compare(
  t: ExecutionContext,
  wanted: number,
  hasPolicies: boolean,
  kinds: readonly string[],
): Promise<void> {
  t.timeout(3_600_000)
  const random = randomOf(seed)
  const [pairs, counts] = [new Set<string>(), new Map<string, number>()]
  const count = (kind: string) => counts.set(kind, (counts.get(kind) ?? 0) + 1)
  let disagreements = 0
  for (; pairs.size < wanted; round++) {
    const setup = await createSetup(
      [engine(0), engine(1)],
      random,
      round,
      size.containers,
      hasPolicies,
    )
    await converge(setup)
    const everyAddress = [
      ...setup.containers.flatMap(({ addresses }) => addresses),
      '203.0.113.1',
      setup.balancer?.address ?? '',
    ]
    const others: Source[] = []
    for (const [host, engine] of engines.entries()) {
      const open = (path: string, name: string, addresses: string[]) =>
        Responder.open(path, name, addresses)
      others.push({
        name: 'host',
        host,
        isOurs: false,
        sockets: await open(`/proc/${engine.pid}/ns/net`, 'host', []),
      })
      others.push({
        name: 'outside',
        host,
        isOurs: false,
        sockets: await open(await engine.namespaceOf('outside'), 'outside', everyAddress),
      })
    }
    const since = new Date().toISOString()
    const outcomes = await runAll(
      [...others, ...setup.containers].flatMap((source) => probesOf(setup, source, random)),
    )
    const errors: string[] = []
    for (const container of setup.containers.filter(({ usesDnsProxy }) => usesDnsProxy)) {
      const named = await runNames(container)
      outcomes.push(...named.outcomes)
      errors.push(...named.errors)
    }
    for (const [host, engine] of engines.entries()) {
      const local = outcomes.filter(({ source }) => source.host === host)
      const read = async () => {
        const { stdout } = await engine.midonet('flows', '--json', '--since', since)
        const { flows, isCut } = JSON.parse(stdout)
        const found = flowErrors(setup, local, flows)
        const log = () => `flows of m${host} says that it is incomplete\n${engine.log('node')}`
        return isCut && found.length > 0 ? [log(), ...found] : found
      }
      // Denials are reported once a second.
      errors.push(...(await waitFor('flows', read, [], 5_000).catch(read)))
    }
    errors.push(...(await traceErrors(setup, outcomes, count)))
    for (const { source, to, path } of outcomes) {
      pairs.add(`${round} ${source.host} ${source.name} ${to}`)
      const { typedVerdict: verdict } = path
      const kind = 'cause' in verdict ? verdict.cause.code : uncheckedIn(path).join('+')
      count(`${verdict.code} ${kind}`.trim())
    }
    for (const { sockets } of others) sockets.close()
    await setup.remove()
    disagreements += errors.length
    if (errors.length > 0)
      t.log(
        `round ${round}`,
        setup.log.join('\n'),
        errors.slice(0, 20).join('\n\n'),
        ...engines.map((engine) => engine.log('node')),
      )
  }
  t.log(`seed ${seed}: ${pairs.size} pairs`, Object.fromEntries(counts))
  t.is(disagreements, 0)
  for (const kind of kinds) t.true(counts.has(kind), `no connection had the verdict ${kind}`)
}

test.serial('the verdicts of trace and flows are what real connections do', (t) =>
  compare(t, size.pairs, false, [
    'reachable',
    'request-denied security-group',
    'request-denied separate-routers',
    'partly-checked external',
  ]),
)

test.serial('policies: the verdicts for lists, DNS names and observe mode are real too', (t) =>
  compare(t, size.pairs / 4, true, [
    'reachable',
    'request-denied policy',
    'partly-checked external',
  ]),
)
