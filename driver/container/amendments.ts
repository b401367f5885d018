/**
 * The lists that replace those of a service's labels in its existing containers, because Docker cannot change a label.
 * They are in the record of each container, so they outlive its restart and end with it. The examination (examine.ts)
 * puts them in the place of the labels, so all rules of labels apply to them.
 */
import { LRUCache } from 'lru-cache'
import type { AmendmentRequest } from '../../api/amendment.ts'
import { ApiError } from '../../api/error.ts'
import type { WrittenLists } from '../../api/plan.ts'
import { policyOptionNames } from '../../names/option-names.ts'
import { KeyedMutex } from '../../runtime/mutex.ts'
import { groupBy } from '../../topology/group-by.ts'
import type { Endpoint, Network } from '../../topology/model.ts'
import { type Direction, directions, EntryError } from '../../topology/policy/entry.ts'
import { formatList, parseList } from '../../topology/policy/list.ts'
import { atStrictest } from '../../topology/policy/stored.ts'
import { type DriverState, limits, unsettledMessage } from '../context.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import { DriverError, within } from '../error.ts'
import { startsWithProxy } from '../model/policy/dns.ts'
import { checkProxyUse } from '../model/policy/proxy-use.ts'
import { applyDecision, decide } from './decide.ts'
import type { Examiner } from './examine.ts'
import type { Examined } from './examined.ts'
import { checkInterfaces, nameOf } from './exposure.ts'
import { type Decision, reasonOf } from './filters.ts'
import { putNameScope } from './name-scopes.ts'
import { attachmentOn, type Container, type Options, readContainer, readListed } from './record.ts'
import type { ContainerRecords } from './records.ts'
import { isEmpty } from './remembered.ts'

/** The number of entries of a list that a note shows. */
const notedMax = 8
/** The number of services whose latest request is kept. */
const latestMax = 256

/** The DNS settings of Docker, which Join checks too. */
export interface DnsSettings {
  serversOf(container: Container): readonly string[]
  checkInternal(endpoint: Endpoint, network: Network, container: Container): void
}

/** The dependencies of the amendments. */
export interface AmendmentsDependencies {
  readonly state: DriverState
  readonly docker: DockerMirror
  readonly records: ContainerRecords
  readonly examiner: Examiner
  readonly dns: () => DnsSettings
  /** Decides about the running containers again. Never rejects. */
  readonly reconsider: () => Promise<unknown>
}

/** The new lists of a container, and the decisions about its endpoints. */
interface Change {
  readonly id: string
  readonly before: Options
  readonly amended: Options
  readonly decisions: readonly (readonly [endpoint: string, Decision])[]
}

/** The lists that were last requested for a service, in canonical text, and the Unix time in milliseconds. */
export interface LatestAmendment {
  readonly lists: WrittenLists
  readonly atMs: number
}

/** The amendments of this host's containers. */
export class Amendments {
  readonly #dependencies: AmendmentsDependencies
  readonly #turns = new KeyedMutex()
  readonly #latest = new LRUCache<string, LatestAmendment>({ max: latestMax })

  constructor(dependencies: AmendmentsDependencies) {
    this.#dependencies = dependencies
  }

  /** Changes all containers of a service or none, and returns their names. @throws ApiError, DockerError */
  async amend(request: AmendmentRequest): Promise<readonly string[]> {
    const { state, docker, records, reconsider } = this.#dependencies
    const labels = labelsFor(request)
    if (!records.isLoaded) throw unavailableRecords('read')
    const key = `${request.project}/${request.service}`
    return this.#turns.take(key, async () => {
      const containers = await this.#containersOf(request)
      const changes = await Promise.all(containers.map((one) => this.#prepare(one, labels)))
      try {
        await this.#commit(changes)
        this.#noteLatest(key, labels)
      } finally {
        // The loops may have acted on the records meanwhile, and a container may have started.
        await docker.refresh()
        await reconsider()
      }
      await within(limits.settleMs, unsettledMessage, state.settled(state.store.revision))
      return containers.map(({ name }) => name).sort()
    })
  }

  /** Returns what this agent was last asked for. Nothing else shows the new lists of a service without containers. */
  latestOf(project: string, service: string): LatestAmendment | undefined {
    return this.#latest.peek(`${project}/${service}`)
  }

  #noteLatest(key: string, labels: Options): void {
    if (isEmpty(labels)) return void this.#latest.delete(key)
    const given = directions.flatMap((direction) => {
      const list = listIn(labels, direction)
      return list === undefined ? [] : [[direction, list] as const]
    })
    const lists = { ...this.#latest.peek(key)?.lists, ...Object.fromEntries(given) }
    this.#latest.set(key, { lists, atMs: Date.now() })
  }

  /** Returns the entries of a container's amended lists that its labels lack, or undefined without an amendment. */
  unlabelledOf({ id, labels }: Container): WrittenLists | undefined {
    const amended = this.#dependencies.records.amendedOf(id)
    if (isEmpty(amended)) return undefined
    const lists = directions.flatMap((direction) => {
      const labelled = listIn(labels, direction) ?? []
      const added = listIn(amended, direction)?.filter((entry) => !labelled.includes(entry))
      return added === undefined ? [] : [[direction, added] as const]
    })
    return Object.fromEntries(lists)
  }

  /** Returns a note of `midonet status` for each amended service. */
  notes(): readonly string[] {
    const amended = this.#dependencies.records.existing.flatMap((container) => {
      const { name, project } = container.service ?? {}
      const lists = this.unlabelledOf(container)
      return lists === undefined ? [] : { subject: `service ${name} of project ${project}`, lists }
    })
    const notes = [...groupBy(amended, ({ subject }) => subject)].map(([subject, replicas]) => {
      const parts = directions.flatMap((direction) => {
        const all = [...new Set(replicas.flatMap(({ lists }) => lists[direction] ?? []))]
        const more = all.length > notedMax ? ` and ${all.length - notedMax} more` : ''
        return all.length === 0 ? [] : `${direction} ${all.slice(0, notedMax).join(' ')}${more}`
      })
      const difference =
        parts.length === 0
          ? 'narrower lists than the labels of its containers'
          : `entries that the labels of its containers lack (${parts.join('; ')})`
      return `${subject} has ${difference}; recreated containers get the lists of the Compose file`
    })
    return notes.sort()
  }

  /** A hook is left out, because it gets the lists of its service. */
  async #containersOf({ project, service }: AmendmentRequest): Promise<readonly Container[]> {
    const { docker, records, examiner } = this.#dependencies
    const claiming = (await docker.client.allContainers())
      .map(readListed)
      .filter(
        (one) => one.compose && one.service?.project === project && one.service.name === service,
      )
    const found = claiming.map(async ({ id, name }) => {
      // The record may lack the latest endpoints and networks.
      const description = await docker.client.describe(id)
      if (description === undefined) return []
      const record = readContainer(id, description)
      records.put(record)
      const isOfCompose = await examiner.prove(record)
      if (isOfCompose === undefined) throw undescribed(name)
      return isOfCompose ? record : []
    })
    return (await Promise.all(found)).flat()
  }

  async #prepare(record: Container, labels: Options): Promise<Change> {
    const { records, examiner } = this.#dependencies
    const { id, name } = record
    const before = records.amendedOf(id)
    const current = await examiner.examine(record)
    const isLabelled = (direction: Direction, text: string) => {
      const list = listIn(record.labels, direction)
      const isOfUser = records.originOf(id, policyOptionNames[direction]) === 'user'
      return isOfUser && list !== undefined && formatList(list) === text
    }
    const lists = (isEmpty(labels) ? [] : directions).flatMap((direction) => {
      const key = policyOptionNames[direction]
      const text = labels[key] ?? before[key]
      return text === undefined || isLabelled(direction, text) ? [] : [[key, text] as const]
    })
    const amended = Object.fromEntries(lists)
    const examined = await examiner.examine(record, false, amended)
    if (examined.imageFailure?.isTemporary) throw undescribed(name)
    try {
      if (!isEmpty(amended)) checkEffect(examined, amended, current)
      return { id, before, amended, decisions: this.#decide(examined, !isEmpty(amended)) }
    } catch (error) {
      if (!(error instanceof DriverError)) throw error
      const reason = reasonOf(error)
      const message = reason.includes(`container ${name}`) ? reason : `container ${name}: ${reason}`
      throw new ApiError('INVALID_REQUEST', message, { cause: error })
    }
  }

  /** With `checksStart`, a network on which the container has no endpoint is checked as at its next start. */
  #decide(examined: Examined, checksStart: boolean): Change['decisions'] {
    const { state, records, examiner, dns } = this.#dependencies
    const { container, exposure } = examined
    return exposure.interfaces.flatMap(({ id, network: name }): Change['decisions'] => {
      const network = state.store.get('network', id)
      const attachment = network && attachmentOn(container, network.id, name)
      const existing = state.store.get('endpoint', attachment?.endpoint)
      if (network === undefined || (existing === undefined && !checksStart)) return []
      const options = (attachment && examiner.optionsOf(attachment)) ?? {}
      const remembered = records.rememberedOf(container, name)
      const endpoint = existing ?? this.#nextEndpoint(container, network)
      const subject = { endpoint, isRunning: existing !== undefined }
      const owner = { ...examined, network: name, options, remembered }
      const decision = decide(state, subject, owner, (planned) => {
        checkProxyUse(state.store, planned, network, container)
        dns().checkInternal(atStrictest(planned), network, container)
      })
      return existing === undefined ? [] : [[existing.id, decision]]
    })
  }

  /** Returns an endpoint like the next one of a stopped container. Only the IP versions of its addresses count. */
  #nextEndpoint(container: Container, { id: network, subnets, subnets6 }: Network): Endpoint {
    const { state, dns } = this.#dependencies
    const addresses = { address: subnets[0]?.subnet, address6: subnets6[0]?.subnet }
    const usesDnsProxy = startsWithProxy(dns().serversOf(container), subnets6.length > 0)
    const place = { id: container.id, network, host: state.host }
    return { ...place, ...addresses, mac: '', publications: [], usesDnsProxy }
  }

  /** The records come first. After a crash in between, the next agent applies them. */
  async #commit(changes: readonly Change[]): Promise<void> {
    const { state, records } = this.#dependencies
    try {
      for (const { id, amended } of changes) records.setAmended(id, amended)
      if (!records.save()) throw unavailableRecords('written')
      await state.store.transact((draft) => {
        for (const [id, decision] of changes.flatMap(({ decisions }) => decisions)) {
          const endpoint = draft.get('endpoint', id)
          if (endpoint !== undefined) applyDecision(draft, state, endpoint, decision)
          putNameScope(draft, records, id, true)
        }
      })
    } catch (error) {
      for (const { id, before } of changes) records.setAmended(id, before)
      records.save()
      throw error
    }
  }
}

/** Returns the lists of a request as labels in canonical text. @throws ApiError code `INVALID_REQUEST` */
function labelsFor(lists: WrittenLists): Options {
  const labels = directions.flatMap((direction) => {
    const key = policyOptionNames[direction]
    const list = lists[direction]
    try {
      return list ? [[key, formatList(parseList(formatList(list), direction))] as const] : []
    } catch (error) {
      if (!(error instanceof EntryError)) throw error
      throw new ApiError('INVALID_REQUEST', `${key}: ${error.message}`)
    }
  })
  return Object.fromEntries(labels)
}

/** An invalid label counts as missing. Its container is refused with the cause. */
function listIn(labels: Options, direction: Direction): readonly string[] | undefined {
  const text = labels[policyOptionNames[direction]]
  try {
    return text === undefined ? undefined : parseList(text, direction)
  } catch (error) {
    if (error instanceof EntryError) return undefined
    throw error
  }
}

/** Rejects lists that would not apply, or that would close an interface. @throws DriverError */
function checkEffect({ exposure }: Examined, amended: Options, current: Examined): void {
  const { interfaces, unfiltered, closed } = exposure
  const reject = (problem: string) => new DriverError('INVALID_OPTION', problem)
  if (interfaces.length === 0)
    throw reject('it has no network of its own, so no list can apply to it')
  for (const one of interfaces.filter((candidate) => !unfiltered.includes(candidate))) {
    const key = Object.keys(amended).find((label) => label in one.options)
    if (key !== undefined)
      throw reject(
        `its option ${key} on network ${nameOf(one)} takes precedence over a label; ` +
          'change or remove it in driver_opts, and recreate the container',
      )
  }
  if (closed.length > current.exposure.closed.length) checkInterfaces(exposure)
}

function undescribed(container: string): ApiError {
  return new ApiError(
    'BUSY',
    `Docker has not described the image of container ${container}; try again`,
  )
}

function unavailableRecords(verb: 'read' | 'written'): ApiError {
  return new ApiError('BUSY', `the records of containers cannot be ${verb}; see midonet status`)
}
