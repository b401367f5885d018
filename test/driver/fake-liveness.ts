/** Hosts that die when a test says so. */
import { Emitter } from '../../runtime/emitter.ts'

export class FakeLiveness {
  readonly dead = new Set<string>()
  readonly changes = new Emitter()
  readonly isDead = (host: string): boolean => this.dead.has(host)
}
