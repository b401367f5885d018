import test from 'ava'
import { testBalance } from '../../lab/balance-suite.ts'
import { Engine } from '../../lab/engine.ts'

testBalance(test, { datapath: 'ebpf', open: () => Engine.open() })
