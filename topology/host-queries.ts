/**
 * The questions of commands to all other hosts. They travel through the store, so they also reach a host behind NAT,
 * and work with an operator's own etcd. Unlike the console's reports, an answer depends on the command's arguments.
 *
 *   asker:      put hostQuery ───────────────────▶ read the answers, delete hostQuery
 *   each host:                └─▶ put hostAnswer ─┘                                  └─▶ delete hostAnswer
 */
import { randomBytes } from 'node:crypto'
import { gunzipSync, gzipSync } from 'node:zlib'
import type { z } from 'zod'
import type { Loop } from '../runtime/loop.ts'
import type { Scope } from '../runtime/scope.ts'
import { onStore } from '../runtime/trigger.ts'
import { until } from '../runtime/wait.ts'
import { errorMessage } from '../values/error.ts'
import { hostNamer } from './host-name.ts'
import type { ObjectOf } from './model.ts'
import { answerLengthMax } from './schema/report.ts'
import type { Store } from './store/store.ts'

const limits = {
  /** The time that a command waits. A probe of the tunnels takes up to 4.5 s. */
  waitMs: 7_000,
  /** The number of queries that a host works on at a time. The others wait. */
  working: 8,
  decodedBytes: 2 ** 24,
} as const

type HostQuery = ObjectOf<'hostQuery'>
type HostAnswer = ObjectOf<'hostAnswer'>

/** A kind of question. Other hosts are validated like any other source of input. */
export interface Topic<Query, Answer> {
  readonly name: string
  readonly query: z.ZodType<Query>
  readonly answer: z.ZodType<Answer>
}

/** A host without an answer. `reason` continues a sentence after "because". */
export interface MissingHost {
  readonly id: string
  readonly host: string
  readonly reason: string
}

/** Asks all other hosts. Each appears in exactly one of the lists, with its id and its name. */
export type Ask<Query, Answer> = (query: Query) => Promise<{
  readonly answers: readonly {
    readonly id: string
    readonly host: string
    readonly answer: Answer
  }[]
  readonly missing: readonly MissingHost[]
}>

/** The queries and answers of one host. */
export class HostQueries {
  readonly #scope: Scope
  readonly #store: Store
  readonly #hostId: string
  readonly #loop: Loop
  readonly #handlers = new Map<string, (query: unknown) => Promise<unknown>>()
  /** The objects that this host should have in the store, by id. */
  readonly #asked = new Map<string, HostQuery>()
  readonly #answers = new Map<string, HostAnswer>()
  /** The ids of the answers that are being prepared. */
  readonly #working = new Set<string>()

  constructor(scope: Scope, store: Store, hostId: string) {
    this.#scope = scope
    this.#store = store
    this.#hostId = hostId
    this.#loop = scope.loop({
      name: 'host-queries',
      triggers: [onStore(store, ({ kind }) => kind === 'hostQuery')],
      hasCooldown: false,
      pass: () => this.#pass(),
    })
  }

  /** Answers the other hosts on a topic, and returns the function that asks them. */
  register<Query, Answer>(
    topic: Topic<Query, Answer>,
    answer: (query: Query) => Promise<unknown>,
  ): Ask<Query, Answer> {
    this.#handlers.set(topic.name, (query) => answer(topic.query.parse(query)))
    if (this.#store.list('hostQuery').length > 0) this.#loop.within(0)
    return (query) => this.#ask(topic, query)
  }

  async #ask<Query, Answer>(topic: Topic<Query, Answer>, query: Query) {
    const store = this.#store
    const { clock, signal } = this.#scope
    const queryId = randomBytes(8).toString('hex')
    const others = store.list('host').filter(({ id }) => id !== this.#hostId)
    const answerOf = (host: string) => store.get('hostAnswer', answerId(queryId, host))
    const isComplete = () => others.every(({ id }) => answerOf(id) ?? this.#findObstacle(id))
    if (!isComplete()) {
      const text = JSON.stringify(query)
      this.#asked.set(queryId, { id: queryId, host: this.#hostId, topic: topic.name, query: text })
      this.#loop.within(0)
      await until(store, isComplete, { withinMs: limits.waitMs, clock, signal })
      this.#asked.delete(queryId)
      this.#loop.within(0)
    }
    const nameOf = hostNamer(store)
    const results = others
      .map(({ id }) => {
        const stored = answerOf(id)
        const reason = this.#findObstacle(id) ?? 'its agent has not answered in time'
        return { id, host: nameOf(id), ...(stored ? decode(topic.answer, stored) : { reason }) }
      })
      .sort((a, b) => a.host.localeCompare(b.host))
    return {
      answers: results.flatMap((result) => ('answer' in result ? [result] : [])),
      missing: results.flatMap((result) => ('reason' in result ? [result] : [])),
    }
  }

  #findObstacle(host: string): string | undefined {
    const store = this.#store
    if (store.problem?.code === 'store-unreachable') return 'this host cannot reach the store'
    return store.get('hostAlive', host) === undefined ? 'its agent is down' : undefined
  }

  async #pass(): Promise<void> {
    const foreign = this.#store.list('hostQuery').filter(({ host }) => host !== this.#hostId)
    const open = new Map(foreign.map((query) => [answerId(query.id, this.#hostId), query]))
    for (const id of this.#answers.keys()) if (!open.has(id)) this.#answers.delete(id)
    for (const [id, query] of open)
      if (!this.#answers.has(id) && !this.#working.has(id) && this.#working.size < limits.working)
        void this.#answer(id, query)
    await this.#write('hostQuery', this.#asked)
    await this.#write('hostAnswer', this.#answers)
  }

  /** Never rejects, because the asker receives the failure. */
  async #answer(id: string, { topic, query }: HostQuery): Promise<void> {
    const handle = this.#handlers.get(topic)
    // Its feature may not have started yet.
    if (handle === undefined) return
    const host = this.#hostId
    this.#working.add(id)
    try {
      const content = gzipSync(JSON.stringify(await handle(JSON.parse(query)))).toString('base64')
      const fits = content.length <= answerLengthMax
      this.#answers.set(id, { id, host, ...(fits ? { content } : { failure: 'it is too large' }) })
    } catch (error) {
      this.#answers.set(id, { id, host, failure: errorMessage(error).slice(0, 500) })
    }
    this.#working.delete(id)
    this.#loop.within(0)
  }

  /** Writes each object separately, because several answers may exceed the size of a transaction. */
  async #write<K extends 'hostQuery' | 'hostAnswer'>(
    kind: K,
    wanted: ReadonlyMap<string, ObjectOf<K>>,
  ): Promise<void> {
    const store = this.#store
    for (const [id, value] of wanted)
      if (store.get(kind, id) === undefined) await store.transact((draft) => draft.put(kind, value))
    for (const { id, host } of store.list(kind))
      if (host === this.#hostId && !wanted.has(id))
        await store.transact((draft) => draft.delete(kind, id))
  }
}

function answerId(query: string, host: string): string {
  return `${query}_${host}`
}

function decode<Answer>(
  schema: z.ZodType<Answer>,
  { content = '', failure }: HostAnswer,
): { readonly answer: Answer } | { readonly reason: string } {
  if (failure !== undefined) return { reason: failure }
  try {
    const bytes = gunzipSync(Buffer.from(content, 'base64'), {
      maxOutputLength: limits.decodedBytes,
    })
    return { answer: schema.parse(JSON.parse(bytes.toString())) }
  } catch {
    return { reason: 'its answer is not valid in this version' }
  }
}
