/** The names of an endpoint's veth pair. They contain only a part of its id, so another port may have them. */
import { createHash } from 'node:crypto'
import { vethName, vethPrefixes } from '../../../names/interface-name.ts'
import type { Endpoint } from '../../../topology/model.ts'
import { interfaceMark } from '../../../topology/references.ts'
import type { Reader } from '../../../topology/store/store.ts'

/** Returns the usual names of an endpoint's veth pair. Docker moves `peer` into the container. */
export function linkNames(id: string): { readonly host: string; readonly peer: string } {
  const hex = /^[0-9a-f]{11}/.exec(id)?.[0] ?? createHash('sha256').update(id).digest('hex')
  return { host: vethName('datapath', hex), peer: vethName('container', hex) }
}

/** Returns the host's end of an endpoint's pair: the bound one, or else the first name that no other port has. */
export function linkOf(
  reader: Reader,
  { id, host, interface: bound }: Pick<Endpoint, 'id' | 'host' | 'interface'>,
): string {
  const isTaken = (name: string) =>
    [...reader.holders(interfaceMark(host, name))].some((holder) => holder.id !== id)
  let name = bound ?? linkNames(id).host
  for (let attempt = 0; isTaken(name); attempt++) name = linkNames(`${attempt}/${id}`).host
  return name
}

/** Returns the container's end of the pair with the given host end. */
export function peerOf(link: string): string {
  return vethName('container', link.slice(vethPrefixes.datapath.length))
}
