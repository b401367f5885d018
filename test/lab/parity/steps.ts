/** The execution of a case in both containers, and the comparison of the results. */
import { setTimeout as sleep } from 'node:timers/promises'
import { limits as addressLimits } from '../../../policy/dns/addresses.ts'
import { limits as cacheLimits } from '../../../policy/dns/cache.ts'
import { isFullSize } from '../../effort.ts'
import { lookUp } from '../dns-upstream.ts'
import { type Case, describe, type Lookup, type Step, unlisted } from './case.ts'
import { nginxPort } from './clients.ts'
import { fetchPage, openPage } from './pages.ts'
import { type Side, shortHoldMs, type World } from './world.ts'
import { addressOf, type Site, siteAt, type Zone } from './zone.ts'

/** A pause outlasts the hold time. A long one also outlasts the two minutes after which firewalls forget a FIN. */
const pauseMs = { short: 1.6 * shortHoldMs, long: isFullSize ? 135_000 : 1.6 * shortHoldMs }
/** The time after which a program counts as hanging. */
const hangS = 60

/** The results of one action in both containers. */
export interface Comparison {
  /** The kind of the step, or the client of a lookup. */
  readonly subject: string
  readonly isOkOnBridge: boolean
  readonly violation?: string
}

/** The output of an action, and whether it has succeeded. */
interface Result {
  readonly isOk: boolean
  readonly output: string
}

/** Runs a case. It continues after a violation, so that one fault does not hide the next. */
export async function runCase(world: World, drawn: Case): Promise<readonly Comparison[]> {
  const { zone, bridge, listed } = await world.setUp(drawn)
  const run = new Run(world, zone, [bridge, listed], drawn.settings.options.includes('use-vc'))
  for (const [at, step] of drawn.steps.entries())
    await run.take(step, `step ${at + 1} (${describe(step)})`)
  await run.checkEnforcement()
  return run.comparisons
}

class Run {
  readonly comparisons: Comparison[] = []
  readonly #world: World
  readonly #zone: Zone
  readonly #sides: readonly [bridge: Side, listed: Side]
  readonly #transport: 'udp' | 'tcp'
  /** The addresses that lookups have reached, by container and site, the oldest first. */
  readonly #reached = new Map<string, readonly string[]>()
  /** For each pair of open connections, the function that compares their responses. */
  readonly #open: (() => Promise<void>)[] = []

  constructor(world: World, zone: Zone, sides: readonly [Side, Side], usesTcp: boolean) {
    this.#world = world
    this.#zone = zone
    this.#sides = sides
    this.#transport = usesTcp ? 'tcp' : 'udp'
  }

  async take(step: Step, title: string): Promise<void> {
    const { engine } = this.#world
    const compare = (act: (side: Side) => Promise<Result>, subject: string = step.kind) =>
      this.#compare(title, subject, act)
    const toSite = (side: Side, host: string) => ({ namespace: side.namespace, host, port: 80 })
    switch (step.kind) {
      case 'lookup':
        return compare((side) => this.#lookUp(side, step), step.client)
      // A client has cached a CNAME record, and asks only for its target.
      case 'cname-target':
        if (!this.#hasReached(step.site)) return
        return compare((side) => this.#lookUp(side, step))
      // A client never repeats its first lookup.
      case 'cached':
        if (!this.#hasReached(step.site)) return
        return compare(async (side) =>
          judge(await fetchPage(toSite(side, this.#addressOf(side, step.site, 0))), step.site),
        )
      case 'reverse':
        if (!this.#hasReached(step.site)) return
        return compare(async (side) => {
          const address = this.#addressOf(side, step.site, 0)
          const output = await this.#exec(side, `/clients/${step.client}`, address)
          return { isOk: output.startsWith(step.site.name), output }
        })
      // A client has the address from another source than DNS.
      case 'redirect':
        return compare(async (side) =>
          judge(await fetchPage(toSite(side, addressOf(step.site, 0))), step.site),
        )
      case 'published':
        return compare(async (side) => judge(await fetchPage(side.published[step.from])))
      // A request to the address of the last lookup waits for its response until the next `finish`.
      case 'open':
        if (!this.#hasReached(step.site)) return
        return this.#keepOpen(title, step, (side) =>
          openPage(toSite(side, this.#addressOf(side, step.site, -1)), step.isHalfClosed),
        )
      case 'open-published':
        return this.#keepOpen(title, step, (side) =>
          openPage(side.published[step.from], step.isHalfClosed),
        )
      case 'open-neighbor':
        return this.#keepOpen(title, step, (side) => openPage(side.neighbor, step.isHalfClosed))
      case 'finish':
        return void (await Promise.all(this.#open.splice(0).map((finish) => finish())))
      case 'busy':
        return compare((side) => this.#overflow(side, step.site))
      case 'create':
        this.#zone.add(step.site)
        // The proxy may keep the negative answer for this time.
        return sleep(1000 * cacheLimits.negativeS)
      case 'pause':
        return sleep(step.isLong ? pauseMs.long : pauseMs.short)
      case 'replace':
        return this.#world.setList(step.list)
      case 'kill':
        await engine.stopAgent('KILL')
        return engine.startAgent()
      // A lookup starts while no agent runs.
      case 'restart':
        await engine.stopAgent()
        await Promise.all([
          engine.startAgent(),
          compare((side) => this.#lookUpPatiently(side, step.during)),
        ])
    }
  }

  /** Without this check, a list that is not in force would pass every comparison. */
  async checkEnforcement(): Promise<void> {
    const [bridge, listed] = await this.#inBoth(async (side) =>
      judge(await this.#exec(side, '/clients/glibc', `${unlisted.name}.`, '4'), unlisted),
    )
    const violation = `only the bridge must reach ${unlisted.name}: ${show(bridge, listed)}`
    const isRight = bridge.isOk && !listed.isOk
    const comparison = { subject: 'unlisted', isOkOnBridge: bridge.isOk }
    this.comparisons.push(isRight ? comparison : { ...comparison, violation })
  }

  #inBoth<T>(act: (side: Side) => Promise<T>): Promise<[bridge: T, listed: T]> {
    return Promise.all([act(this.#sides[0]), act(this.#sides[1])])
  }

  async #compare(title: string, subject: string, act: (side: Side) => Promise<Result>) {
    const [bridge, listed] = await this.#inBoth(act)
    const violation = bridge.isOk && !listed.isOk && `${title}: ${show(bridge, listed)}`
    // A case with many timeouts takes minutes.
    if (violation) console.log(`FAILED ${violation}`)
    this.comparisons.push({ subject, isOkOnBridge: bridge.isOk, ...(violation && { violation }) })
  }

  async #keepOpen(
    title: string,
    { kind }: Step,
    open: (side: Side) => ReturnType<typeof openPage>,
  ) {
    const [bridge, listed] = await this.#inBoth(open)
    const finish = async ({ name }: Side) => judge(await { bridge, listed }[name]())
    this.#open.push(() => this.#compare(title, kind, finish))
  }

  async #lookUp(side: Side, { kind, site, client, name, family }: Lookup): Promise<Result> {
    const port = nginxPort + (family === 4 ? 0 : 1)
    const output = await (client === 'nginx'
      ? fetchPage({ namespace: side.namespace, host: '127.0.0.1', port }, `/?name=${name}`)
      : this.#exec(side, `/clients/${client}`, name, String(family)))
    const result = judge(output, site)
    const key = `${side.name} ${site.id}`
    if (result.isOk && kind === 'lookup')
      this.#reached.set(key, [...(this.#reached.get(key) ?? []), addressIn(output) ?? ''])
    return result
  }

  /** The time of a start depends on the machine's load, so this client waits longer. A refusal still fails it at once. */
  async #lookUpPatiently(side: Side, site: Site): Promise<Result> {
    const command = ['env', 'RES_OPTIONS=attempts:5', '/clients/glibc', `${site.name}.`, '4']
    return judge(await this.#exec(side, ...command), site)
  }

  /** Looks a site up until its addresses exceed the proxy's table. */
  async #overflow({ namespace }: Side, { name, size }: Site): Promise<Result> {
    const transport = this.#transport
    for (let count = 0; count * size < 1.1 * addressLimits.perEndpoint; count++) {
      const { rcode, addresses } = await lookUp(namespace, '127.0.0.11', name, { transport })
      if (addresses.length < size) return { isOk: false, output: `lookup ${count + 1}: ${rcode}` }
    }
    return { isOk: true, output: 'all lookups have succeeded' }
  }

  /** A lookup can fail on the bridge too, for example in musl at an empty truncated answer. */
  #hasReached({ id }: Site): boolean {
    return this.#sides.every(({ name }) => this.#reached.has(`${name} ${id}`))
  }

  #addressOf({ name }: Side, { id }: Site, at: 0 | -1): string {
    return this.#reached.get(`${name} ${id}`)?.at(at) ?? ''
  }

  async #exec({ name }: Side, ...command: string[]): Promise<string> {
    const timeout = ['/usr/bin/timeout', '-v', String(hangS)]
    const { stdout, stderr } = await this.#world.engine.exec(name, ...timeout, ...command)
    return stdout + stderr
  }
}

function addressIn(output: string): string | undefined {
  return /^reached (\S+)$/m.exec(output)?.[1]
}

/** A page counts only if it comes from the right site. */
function judge(output: string, site?: Site): Result {
  const address = addressIn(output)
  if (address === undefined) return { isOk: false, output }
  return { isOk: site === undefined || siteAt(address) === site.id, output: `reached ${address}` }
}

function show(...results: readonly [bridge: Result, listed: Result]): string {
  const [bridge, listed] = results.map(({ output }) => output.split(/\r?\n/)[0] || 'no output')
  return `on the bridge "${bridge}", behind the list "${listed}"`
}
