/** Detaches the datapath's program from the interface that the argument names, whether it uses tcx or a filter. */
import { spawnSync } from 'node:child_process'
import { openProgram } from '../../../datapath/ebpf/bpf.ts'
import { detachTcx, listTcx } from '../../../datapath/ebpf/tcx.ts'
import { interfaceIndex } from '../../../datapath/linux/syscall.ts'

const [, , name = ''] = process.argv
const index = interfaceIndex(name)
for (const id of listTcx(index, 'ingress') ?? []) detachTcx(index, 'ingress', openProgram(id) ?? -1)
spawnSync('tc', ['qdisc', 'del', 'dev', name, 'clsact'])
