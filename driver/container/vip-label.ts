/** The VIP that a container's labels ask for. An image's label never joins or publishes anything. */
import { readBoolean, vipLabels } from '../../names/option-names.ts'
import { EntryError, parseEntry } from '../../topology/policy/entry.ts'
import { DriverError } from '../error.ts'
import type { VipLabel } from '../model/balance/label-pool.ts'
import { limits, type Publication } from '../model/balance/service-pool.ts'
import { type Container, labelsOf } from './record.ts'
import type { ContainerRecords } from './records.ts'

/** What is known about the origins of labels. */
export type LabelOrigins = Pick<ContainerRecords, 'originOf' | 'isOfCompose'>

/** Returns whether a container has one of the labels. Hooks and `compose run` copy them, but are no replicas. */
export function hasVipLabel(container: Container): boolean {
  const labels = labelsOf(container)
  const isReplica = container.hook === undefined && container.compose?.isOneOff !== true
  return isReplica && Object.values(vipLabels).some((key) => labels[key]?.trim())
}

/** Returns `unknown` until the container has been compared with its image. @throws DriverError */
export function readVipLabel(
  container: Container,
  records: LabelOrigins,
): VipLabel | 'unknown' | undefined {
  if (!hasVipLabel(container)) return undefined
  const { id, labels, service } = container
  const isOfCompose = records.isOfCompose(container)
  const keys = Object.values(vipLabels).filter((key) => key in labels)
  if (isOfCompose === undefined || keys.some((key) => !records.originOf(id, key))) return 'unknown'
  const own = (key: string) => (records.originOf(id, key) === 'user' && labels[key]?.trim()) || ''
  const name = own(vipLabels.name).toLowerCase()
  const ports = readPorts(own(vipLabels.publish))
  if (name === '' && ports.length === 0) return undefined
  if (name === '') reject(`${vipLabels.publish} needs a VIP; add ${vipLabels.name}=NAME`)
  if (!isName(name))
    reject(
      `${vipLabels.name}: ${quoted(name)} cannot be the name of a VIP; use one word of up to 63 letters, ` +
        `digits, _ and - that is no keyword of lists, such as ${service?.name ?? 'web'}`,
    )
  return { name, project: isOfCompose ? service?.project?.toLowerCase() : undefined, ports }
}

/** A name must work in DNS and in lists. `true` is a switch that the user has expected. */
function isName(name: string): boolean {
  if (!/^[a-z0-9][\w-]{0,62}$/.test(name) || /^(\d+|yes|on|localhost)$/.test(name)) return false
  try {
    const isSwitch = name.length > 1 && readBoolean(name) !== undefined
    return !isSwitch && parseEntry(name, 'egress').peer.kind === 'container'
  } catch (error) {
    if (error instanceof EntryError) return false
    throw error
  }
}

function readPorts(text: string): readonly Publication[] {
  const ports = new Map<string, Publication>()
  for (const word of text.toLowerCase().match(/[^\s,]+/g) ?? []) {
    const [, from, to, suffix] = /^(\d{1,5}):(\d{1,5})(?:\/(tcp|udp))?$/.exec(word) ?? []
    const hostPort = Number(from)
    const port = Number(to)
    // YAML 1.1 reads 22:22 as the number 1342, so a single number is never guessed at.
    if (![hostPort, port].every((number) => number >= 1 && number <= 65_535))
      reject(
        `${vipLabels.publish}: ${quoted(word)} is not HOSTPORT:PORT or HOSTPORT:PORT/udp; ` +
          'write it in quotes, such as "80:8080 53:53/udp"',
      )
    const protocol = suffix === 'udp' ? 'udp' : 'tcp'
    const key = `${hostPort}/${protocol}`
    if ((ports.get(key)?.port ?? port) !== port)
      reject(`${vipLabels.publish}: host port ${key} has two targets; remove one`)
    ports.set(key, { protocol, hostPort, port })
  }
  if (ports.size > limits.ports) reject(`${vipLabels.publish}: use at most ${limits.ports} ports`)
  return [...ports.values()]
}

function quoted(text: string): string {
  return JSON.stringify(text.slice(0, 80))
}

function reject(reason: string): never {
  throw new DriverError('INVALID_OPTION', `midonet: label ${reason}`)
}
