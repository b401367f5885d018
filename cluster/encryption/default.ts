/**
 * The encryption of a host that uses the operator's own etcd and lacks the setting `encrypt`:
 *
 *   the store has tunnels of the host in the clear   they stay, and a problem asks for the setting
 *   otherwise                                        `on`
 *
 * Each host decides for itself, so none forms a tunnel in the clear because another host has the setting `off`. A file
 * records the result `on`. Without it, a zone that an operator adds later would count as existing at the next start.
 */
import { join } from 'node:path'
import type { Settings } from '../../core/settings.ts'
import type { Problem } from '../../problems/index.ts'
import type { Scope } from '../../runtime/scope.ts'
import { StateFile } from '../../runtime/state-file.ts'
import type { Reader } from '../../topology/store/store.ts'
import { encryptedZone } from '../../topology/tunnel.ts'
import { zonesOf } from '../tunnels.ts'
import { findUnusedZones } from './peers.ts'

/** The host whose encryption is chosen. */
export interface ChoosingHost {
  readonly settings: Pick<Settings, 'encrypt' | 'store' | 'stateDir' | 'underlay'>
  readonly store: Reader
  readonly hostId: string
  /** `midonet cluster init` has chosen for the members of its cluster. */
  readonly isManaged: boolean
}

/** The encryption with which an agent runs. */
export interface EncryptionChoice {
  readonly encrypt: Settings['encrypt']
  /** True if the host must use no tunnel zone but the encrypted one. */
  readonly isEncryptedOnly: boolean
}

/** Chooses the encryption, and reports a choice that the operator must make. Call it before the host joins a zone. */
export function chooseEncryption(scope: Scope, host: ChoosingHost): EncryptionChoice {
  const { settings, store, hostId, isManaged } = host
  const isUnset = !isManaged && settings.store.startsWith('etcd:') && settings.encrypt === undefined
  const isOn = remember(
    scope,
    settings.stateDir,
    (wasOn) => isUnset && (wasOn || !hasClearTunnels(store, hostId)),
  )
  if (!isUnset) return { encrypt: settings.encrypt, isEncryptedOnly: settings.encrypt === 'on' }
  const report = (find: () => readonly Problem[]) => scope.addProblems('the tunnels', find)
  if (!isOn) {
    report(() => [{ code: 'encryption-not-chosen', keepsTunnels: true }])
    return { encrypt: store.get('hostKey', hostId)?.mode, isEncryptedOnly: false }
  }
  // A host without an underlay has no address for WireGuard, and needs none while it is in no zone.
  if (settings.underlay === undefined) {
    report(() => findUnusedZones(store, hostId))
    return { encrypt: undefined, isEncryptedOnly: true }
  }
  const isClearOnly = ({ id }: { readonly id: string }) =>
    id !== hostId && store.get('hostKey', id) === undefined && hasClearTunnels(store, id)
  report(() =>
    store.list('host').some(isClearOnly)
      ? [{ code: 'encryption-not-chosen', keepsTunnels: false }]
      : [],
  )
  return { encrypt: 'on', isEncryptedOnly: true }
}

function hasClearTunnels(reader: Reader, host: string): boolean {
  return zonesOf(reader, host).some(({ id }) => id !== encryptedZone)
}

/** Returns whether the host encrypts by default, and records it. An unreadable file must not open a zone. */
function remember(scope: Scope, stateDir: string, decide: (wasOn: boolean) => boolean): boolean {
  let wasOn = true
  const file = StateFile.ofText(scope, {
    name: 'encryption-default',
    what: 'the default of the encryption',
    file: join(stateDir, 'encrypts-by-default'),
    isDurable: true,
    load(text) {
      wasOn = text !== undefined
    },
    content: () => (isOn ? 'on\n' : undefined),
  })
  const isOn = decide(wasOn)
  if (isOn !== wasOn) file.saveNow()
  return isOn
}
