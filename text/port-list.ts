/** Lists of transport ports in the conditions of rules, such as `80,443,8000-8099`. */
import { fieldsOf } from '../values/fields.ts'

/** An inclusive range of ports. */
export interface PortRange {
  readonly first: number
  readonly last: number
}

/** The stored form of a list: its first range, and any further ranges. */
export interface PortList extends PortRange {
  readonly more?: readonly PortRange[] | undefined
}

/** Reads a list from a response of the API. */
export function portListOf(value: unknown): PortList {
  const { first, last, more } = fieldsOf(value)
  return {
    first: Number(first),
    last: Number(last),
    more: Array.isArray(more) ? more.map(portListOf) : [],
  }
}

/** Returns all ranges of a list. */
export function portRanges({ first, last, more = [] }: PortList): readonly PortRange[] {
  return [{ first, last }, ...more]
}

/** Formats a list in the syntax of the CLI. */
export function formatPortList(list: PortList): string {
  return portRanges(list)
    .map(({ first, last }) => (first === last ? `${first}` : `${first}-${last}`))
    .join(',')
}
