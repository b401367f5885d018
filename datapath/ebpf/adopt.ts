/** Discovery of the ports and maps that a previous agent left in this network namespace. */
import createDebug from 'debug'
import type { NetlinkSocket } from '../linux/netlink.ts'
import { listLinks } from '../linux/rtnetlink.ts'
import { findAttached } from './attach.ts'
import { describeProgram } from './bpf.ts'
import { adoptMaps, type MapSizes, type Maps } from './maps.ts'

const debug = createDebug('midonet:datapath')

/** An interface that runs a program of this datapath. */
export interface ExistingPort {
  readonly index: number
  readonly name: string
  /** Whether its program uses the adopted maps. */
  readonly usesAdoptedMaps: boolean
  /** The kernel's id of the program. */
  readonly programId: number
}

/** The kernel state of a previous agent. */
export interface ExistingState {
  readonly ports: readonly ExistingPort[]
  /**
   * Undefined if there are no maps that this version can use. Each port then switches atomically from its program to
   * one with empty maps, so its packets wait for the agent and never pass unfiltered.
   */
  readonly maps: Maps | undefined
}

/** Finds the ports of the datapath `name` by their programs, and opens their maps. */
export function findExisting(
  links: NetlinkSocket,
  name: string,
  sizes: MapSizes = {},
): ExistingState {
  const found = listLinks(links).flatMap((link) => {
    const attached = findAttached(links, link.index, name)
    return attached === undefined ? [] : [{ link, programId: attached.programId }]
  })
  if (found.length === 0) return { ports: [], maps: undefined }

  // An agent that crashed while replacing programs leaves two sets of maps. The set with more ports wins.
  const programs = new Map<number, { readonly maps: string; count: number }>()
  for (const { programId } of found) {
    const known = programs.get(programId)
    const details = known === undefined ? describeProgram(programId) : undefined
    if (known !== undefined) known.count++
    else if (details !== undefined)
      programs.set(programId, { maps: details.mapIds.join(), count: 1 })
  }
  const [best] = [...programs].sort(([, a], [, b]) => b.count - a.count)
  const maps = best === undefined ? undefined : adoptMaps(best[0], sizes)
  if (maps === undefined)
    debug('the existing flows are from an incompatible version; starting without flows')
  const ports = found.map(({ link, programId }) => ({
    index: link.index,
    name: link.name,
    usesAdoptedMaps: maps !== undefined && programs.get(programId)?.maps === best?.[1].maps,
    programId,
  }))
  return { ports, maps }
}

/** Returns the program that a previous agent has left on the device for sent packets, if it uses the adopted maps. */
export function findExecuteProgram(
  links: NetlinkSocket,
  index: number,
  name: string,
  { ports }: ExistingState,
): readonly Pick<ExistingPort, 'programId' | 'usesAdoptedMaps'>[] {
  const port = ports.find(({ usesAdoptedMaps }) => usesAdoptedMaps)
  const found = findAttached(links, index, name, 'egress')
  if (port === undefined || found === undefined) return []
  const [adopted = [], used] = [port, found].map(
    ({ programId }) => describeProgram(programId)?.mapIds,
  )
  const usesAdoptedMaps = used?.every((id) => adopted.includes(id)) === true
  return [{ programId: found.programId, usesAdoptedMaps }]
}
