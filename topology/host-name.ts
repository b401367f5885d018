/** The names under which users know hosts. */
import { groupBy } from './group-by.ts'
import type { Reader } from './store/store.ts'

/** Returns a function that gives a host's name, or its id if several hosts have that name. */
export function hostNamer(reader: Reader): (id: string) => string {
  const byName = groupBy(reader.list('host'), ({ name }) => name)
  return (id) => {
    const name = reader.get('host', id)?.name
    return name === undefined || (byName.get(name)?.length ?? 0) > 1 ? id : name
  }
}
