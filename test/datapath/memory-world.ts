/** The in-memory datapath as a `World` for the shared suites. */
import type { MemoryDatapath } from './memory-datapath.ts'
import type { World } from './net.ts'

export function memoryWorld(datapath: MemoryDatapath): World {
  datapath.loseInterface('mdnowhere')
  return {
    datapath,
    interfaces: ['a0', 'b0', 'c0'],
    send(name, frame) {
      if (datapath.ports().some((port) => port.name === name)) datapath.inject(name, frame)
    },
    take() {
      return datapath.sent.splice(0).map(({ port, frame }) => ({
        name: datapath.ports().find(({ number }) => number === port)?.name ?? '',
        frame,
      }))
    },
    reopen: () => memoryWorld(datapath),
  }
}
