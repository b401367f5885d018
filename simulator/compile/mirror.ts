/** Compilation of mirrors. Each change pushes the tags of the mirrored device. */
import type { Mirror } from '../../topology/model.ts'
import type { Change } from '../../topology/store/store.ts'
import type {
  MirrorPoints,
  VirtualBridge,
  VirtualMirror,
  VirtualPort,
  VirtualRouter,
} from '../device/device.ts'
import type { Tag } from '../table/tag.ts'
import type { Devices } from './compile.ts'
import { invalidateDevice } from './learned.ts'
import { compileChecks, fragmentsOf } from './rule.ts'

type Mirrored = VirtualBridge | VirtualRouter | VirtualPort

/** Attaches mirrors to their devices. */
export class Mirrors {
  /** Sorted by id, so that copies are always sent in the same order. */
  #mirrors: readonly Mirror[] = []
  readonly #compiled = new Map<string, VirtualMirror>()
  #attached: ReadonlyMap<Mirrored, readonly VirtualMirror[]> = new Map()

  /** Applies a batch after the devices. */
  apply(changes: readonly Change[], devices: Devices, tags: Tag[]): void {
    const changed = changes.filter((change) => change.kind === 'mirror')
    if (changed.length > 0) this.#change(changed)
    if (this.#mirrors.length === 0 && this.#attached.size === 0) return
    this.#attach(devices, tags)
  }

  #change(changes: readonly Change<'mirror'>[]): void {
    const all = new Map(this.#mirrors.map((mirror) => [mirror.id, mirror]))
    for (const { id, value } of changes)
      if (value === undefined) all.delete(id)
      else all.set(id, value)
    this.#mirrors = [...all.values()].sort((a, b) => (a.id < b.id ? -1 : 1))
  }

  #attach(devices: Devices, tags: Tag[]): void {
    const wanted = new Map<Mirrored, VirtualMirror[]>()
    for (const mirror of this.#mirrors) {
      const device = deviceOf(mirror, devices)
      const to = devices.ports.get(mirror.toPort)
      if (device === undefined || to === undefined) continue
      const list = wanted.get(device) ?? []
      list.push(this.#compile(mirror, to))
      wanted.set(device, list)
    }
    for (const device of new Set([...this.#attached.keys(), ...wanted.keys()])) {
      const list = wanted.get(device)
      if (isSame(this.#attached.get(device), list)) continue
      device.mirrors = list && pointsOf(list)
      invalidateDevice(device, tags)
      // A flood takes a different code path for a port with mirrors.
      if ('kind' in device && device.kind === 'bridge') tags.push(device.bridge.floodTag)
    }
    this.#attached = wanted
    const ids = new Set(this.#mirrors.map(({ id }) => id))
    for (const id of this.#compiled.keys()) if (!ids.has(id)) this.#compiled.delete(id)
  }

  /** Compiles a mirror. The same object is returned while the mirror and its port are unchanged. */
  #compile(mirror: Mirror, to: VirtualPort): VirtualMirror {
    const known = this.#compiled.get(mirror.id)
    if (known?.to === to && JSON.stringify(known.mirror) === JSON.stringify(mirror)) return known
    const compiled = compileMirror(mirror, to)
    this.#compiled.set(mirror.id, compiled)
    return compiled
  }
}

function deviceOf({ device }: Mirror, { bridges, routers, ports }: Devices): Mirrored | undefined {
  if (device === undefined) return undefined
  return { bridge: bridges, router: routers, port: ports }[device.kind].get(device.id)
}

function pointsOf(list: readonly VirtualMirror[]): MirrorPoints {
  const at = (point: Mirror['point']) => list.filter(({ mirror }) => mirror.point === point)
  return { preIn: at('preIn'), postIn: at('postIn'), preOut: at('preOut'), postOut: at('postOut') }
}

function isSame(
  a: readonly VirtualMirror[] | undefined,
  b: readonly VirtualMirror[] | undefined,
): boolean {
  if (a === undefined || b === undefined) return a === b
  return a.length === b.length && a.every((mirror, at) => mirror === b[at])
}

/** Compiles a mirror whose copies leave through `to`. */
export function compileMirror(mirror: Mirror, to: VirtualPort): VirtualMirror {
  const conditions = (mirror.conditions ?? []).map((condition) => ({
    invert: condition.invert === true,
    fragments: fragmentsOf({ condition }),
    checks: compileChecks(condition),
  }))
  return { mirror, conditions, to }
}
