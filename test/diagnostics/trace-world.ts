/** A trace world for tests without a kernel. Its host has no routes, and its containers' routes are not readable. */

import type { Forwarder } from '../../forwarder/forwarder.ts'
import type { Names } from '../../names/names.ts'
import type { Reader } from '../../topology/store/store.ts'
import type { TraceDependencies } from '../../trace/dependencies.ts'
import type { Directory } from '../../trace/request.ts'
import { selectorOf } from '../driver/selector.ts'

export function worldOf(reader: Reader, forwarder: Forwarder): TraceDependencies {
  return {
    reader,
    hostId: reader.list('binding')[0]?.host ?? '',
    roundTrip: async (...args) => forwarder.traceRoundTrip(...args),
    host: () => ({
      state: { uplinks: [], portMappings: [] },
      environment: { closed: [], lan: [] },
      route: () => ({ kind: 'none', error: 'ENETUNREACH' }),
    }),
    containerRoute: () => undefined,
    firewall: async () => undefined,
  }
}

export function directoryOf(reader: Reader, names: Names): Directory {
  return { names, selector: selectorOf(reader, names), findOther: async () => undefined }
}
