/** etcd's membership and maintenance calls. Field numbers come from its rpc.proto. */
import protobuf from 'protobufjs'
import { type EtcdAccess, EtcdClient } from '../../topology/store/etcd/client.ts'
import { endpointOf, ports } from '../roster.ts'

const { root } = protobuf.parse(`
  syntax = "proto3";
  message Empty {}
  message Header { uint64 member = 2; int64 revision = 3; }
  message Member { uint64 id = 1; repeated string urls = 3; bool is_learner = 5; }
  message Id { uint64 id = 1; }
  message Addition { repeated string urls = 1; bool is_learner = 2; }
  message Added { Member member = 2; }
  message Update { uint64 id = 1; repeated string urls = 2; }
  message Members { repeated Member members = 2; }
  message Status {
    Header header = 1; string version = 2; int64 size = 3; uint64 leader = 4;
    repeated string errors = 8; int64 used = 9;
  }
  message HashRequest { int64 revision = 1; }
  message Hash { Header header = 1; uint32 hash = 2; int64 compacted = 3; }
  message AlarmRequest { int32 action = 1; uint64 member = 2; int32 alarm = 3; }
  message Alarm { uint64 member = 1; int32 alarm = 2; }
  message Alarms { repeated Alarm alarms = 2; }
`)

/** The timeouts of the calls. */
export const limits = { statusMs: 2_000, changeMs: 8_000, defragmentMs: 300_000 } as const
const disarmAction = 2
const alarmTypes = { full: 1, corrupt: 2 } as const

/** The reason of an alarm. etcd accepts no writes while it has one. */
export type Alarm = keyof typeof alarmTypes

/** A member as etcd lists it. */
export interface EtcdMember {
  readonly id: string
  readonly urls: readonly string[]
  readonly isLearner: boolean
}

/** A member's report about itself. */
export interface EtcdStatus {
  readonly id: string
  readonly version: string
  readonly revision: number
  /** The id of the leader, or undefined if the member has none. */
  readonly leader: string | undefined
  /** The size of the database file and of its used part, in bytes. */
  readonly size: number
  readonly used: number
  /** Whether the cluster has the alarm `corrupt`, for any member. */
  readonly hasCorruption: boolean
}

/** The checksum of a member's data from its last compaction on. */
export interface EtcdHash {
  readonly hash: number
  readonly compacted: number
  /** The member's current revision. */
  readonly revision: number
}

/** The decoded responses. 64-bit integers are decimal strings. */
interface Responses {
  Empty: object
  Added: { member: EtcdMember }
  Members: { members: EtcdMember[] }
  Status: Record<'version' | 'size' | 'used' | 'leader', string> & {
    header: { member: string; revision: string }
    errors: string[]
  }
  Hash: { header: { revision: string }; hash: number; compacted: string }
  Alarms: { alarms: { member: string; alarm: number }[] }
}

/** A connection to one member. Every method rejects with a StoreError. */
export class EtcdAdmin {
  readonly client: EtcdClient

  constructor(address: string, access: Omit<EtcdAccess, 'endpoints'>) {
    this.client = new EtcdClient({ ...access, endpoints: [endpointOf(address, ports.store)] })
  }

  async status(): Promise<EtcdStatus> {
    const { header, version, leader, size, used, errors } = await this.#call(
      'Maintenance/Status',
      ['Empty', {}],
      'Status',
      limits.statusMs,
    )
    return {
      id: header.member,
      version,
      revision: Number(header.revision),
      leader: leader === '0' ? undefined : leader,
      size: Number(size),
      used: Number(used),
      hasCorruption: errors.some((message) => message.includes('CORRUPT')),
    }
  }

  /** Returns the checksum up to a revision. The revision 0 means the current one. */
  async hash(revision: number): Promise<EtcdHash> {
    const request = ['HashRequest', { revision }] as const
    const { header, hash, compacted } = await this.#call('Maintenance/HashKV', request, 'Hash')
    return { hash, compacted: Number(compacted), revision: Number(header.revision) }
  }

  async members(): Promise<readonly EtcdMember[]> {
    return (await this.#call('Cluster/MemberList', ['Empty', {}], 'Members')).members
  }

  /** Returns the id of the new member. */
  async addLearner(url: string): Promise<string> {
    const request = { urls: [url], isLearner: true }
    return (await this.#call('Cluster/MemberAdd', ['Addition', request], 'Added')).member.id
  }

  /** Rejects until the learner has caught up. */
  async promote(id: string): Promise<void> {
    await this.#call('Cluster/MemberPromote', ['Id', { id }], 'Empty')
  }

  async remove(id: string): Promise<void> {
    await this.#call('Cluster/MemberRemove', ['Id', { id }], 'Empty')
  }

  async setUrl(id: string, url: string): Promise<void> {
    await this.#call('Cluster/MemberUpdate', ['Update', { id, urls: [url] }], 'Empty')
  }

  /** Only the leader accepts this call. */
  async moveLeader(id: string): Promise<void> {
    await this.#call('Maintenance/MoveLeader', ['Id', { id }], 'Empty')
  }

  /** The member serves no request until this ends. */
  async defragment(): Promise<void> {
    await this.#call('Maintenance/Defragment', ['Empty', {}], 'Empty', limits.defragmentMs)
  }

  /** Returns the ids of the members that have an alarm. */
  async alarmed(type: Alarm): Promise<readonly string[]> {
    const { alarms } = await this.#call('Maintenance/Alarm', ['AlarmRequest', {}], 'Alarms')
    return alarms.filter(({ alarm }) => alarm === alarmTypes[type]).map(({ member }) => member)
  }

  /** Ends an alarm for all members. */
  async disarm(type: Alarm): Promise<void> {
    for (const member of await this.alarmed(type)) {
      const request = { action: disarmAction, member, alarm: alarmTypes[type] }
      await this.#call('Maintenance/Alarm', ['AlarmRequest', request], 'Empty')
    }
  }

  async #call<N extends keyof Responses>(
    method: string,
    [name, fields]: readonly [string, object],
    response: N,
    ms: number = limits.changeMs,
  ): Promise<Responses[N]> {
    const request = Buffer.from(root.lookupType(name).encode(fields).finish())
    const bytes = await this.client.callOnce(`/etcdserverpb.${method}`, request, ms)
    const type = root.lookupType(response)
    return type.toObject(type.decode(bytes), { longs: String, defaults: true }) as Responses[N]
  }
}

/** The connections to all members. */
export class EtcdAdmins {
  readonly #access: Omit<EtcdAccess, 'endpoints'>
  readonly #open = new Map<string, EtcdAdmin>()

  constructor(access: Omit<EtcdAccess, 'endpoints'>) {
    this.#access = access
  }

  at(address: string): EtcdAdmin {
    const admin = this.#open.get(address) ?? new EtcdAdmin(address, this.#access)
    this.#open.set(address, admin)
    return admin
  }

  /** Returns a member's status, or undefined if it does not respond. */
  async statusAt(address: string): Promise<EtcdStatus | undefined> {
    try {
      return await this.at(address).status()
    } catch {
      // An open channel would keep trying to connect.
      this.#close(address)
      return undefined
    }
  }

  /** Closes the connections, except those to some addresses. */
  close(kept: readonly string[] = []): void {
    for (const address of this.#open.keys()) if (!kept.includes(address)) this.#close(address)
  }

  #close(address: string): void {
    this.#open.get(address)?.client.close()
    this.#open.delete(address)
  }
}
