import test from 'ava'
import { Engine } from '../../lab/engine.ts'
import { testBalance } from '../../lab/suites/balance-suite.ts'

testBalance(test, { datapath: 'ebpf', open: () => Engine.open() })
