/** The labels and the networks of a Podman container, which netavark does not pass to a plugin. */
import { isMidonetLabel } from '../../../driver/container/label-keys.ts'
import { readIfExists } from '../../../files/file.ts'
import { errorMessage } from '../../../values/error.ts'
import { CniCommandError, codes } from '../error.ts'
import type { Environment } from '../input.ts'
import { isRecord } from '../result.ts'
import type { Row } from './database.ts'
import { findNetworks } from './networks.ts'
import type { Podman } from './process.ts'

type Values = Readonly<Record<string, unknown>>

/** A container on one of its networks. */
export interface PodmanAttachment {
  readonly name: string
  readonly isMidonet: boolean
  /** The options of the container, and those of the network. */
  readonly options: Values
  readonly defaults: Values
}

/** A container as Podman has stored it. The agent validates the values (driver/cni/request.ts). */
export interface PodmanContainer {
  readonly labels: Values
  /** Undefined if the image is in another store than the container. */
  readonly imageLabels: Values | undefined
  readonly networks: readonly PodmanAttachment[]
}

/** Reads a container that joins `network`. @throws CniCommandError `io` */
export async function readContainer(
  { database, args }: Podman,
  id: string,
  network: Values,
  env: Environment,
): Promise<PodmanContainer> {
  try {
    const { readRow } = await import('./database.js')
    const row = await readRow(database, id)
    const config = recordOf(row.config)
    const labels = midonetLabels(config.labels)
    const joined = networksOf(config)
    // A later Podman may store the networks elsewhere, and an empty list would hide those of other drivers.
    if (!joined.some(([name]) => name === network.name)) throw unknownFormat()
    const definitionOf = joined.length > 1 ? findNetworks(network, args, env) : undefined
    const networks = joined.map(([name, settings]) => {
      const definition = name === network.name ? network : definitionOf?.(name)
      const isMidonet = definition !== undefined && definition.driver === network.driver
      const optionsOf = (holder: unknown) => (isMidonet ? recordOf(recordOf(holder).options) : {})
      return { name, isMidonet, options: optionsOf(settings), defaults: optionsOf(definition) }
    })
    const imageLabels = Object.keys(labels).length > 0 ? readImageLabels(row) : {}
    return { labels, imageLabels, networks }
  } catch (error) {
    throw new CniCommandError(
      codes.io,
      `cannot read the labels and networks of the container, whose database is ${database}: ${errorMessage(error)}`,
      { cause: error },
    )
  }
}

/** Podman 6 stores a list, and earlier versions a map. */
function networksOf({ orderedNetworks, newNetworks }: Values): readonly [string, unknown][] {
  return Array.isArray(orderedNetworks)
    ? orderedNetworks.map((settings) => [String(recordOf(settings).name), settings])
    : Object.entries(recordOf(newNetworks))
}

/** Podman merges the labels of the image into those of the container. Its storage encodes the digest as a file name. */
function readImageLabels({ config, images }: Row): Values | undefined {
  const { rootfsImageID: image } = recordOf(config)
  if (!image) return {}
  const text = readIfExists(`${images}/${image}/=${btoa(`sha256:${image}`)}`)
  if (text === undefined) return undefined
  // Podman reads these keys in any case, so an image must not hide a label behind another spelling.
  const valuesOf = (holder: unknown, key: string) =>
    Object.entries(recordOf(holder)).flatMap(([name, value]) =>
      name.toUpperCase() === key ? [value] : [],
    )
  const all = valuesOf(JSON.parse(text), 'CONFIG').flatMap((config) => valuesOf(config, 'LABELS'))
  return Object.assign({}, ...all.map(midonetLabels))
}

function midonetLabels(labels: unknown): Values {
  return Object.fromEntries(Object.entries(recordOf(labels)).filter(([key]) => isMidonetLabel(key)))
}

function recordOf(value: unknown): Values {
  const given = value ?? {}
  if (isRecord(given)) return given
  throw unknownFormat()
}

function unknownFormat(): CniCommandError {
  return new CniCommandError(codes.undecodable, 'the format is unknown; use Podman 5 or 6')
}
