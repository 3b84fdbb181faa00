"""The metadata store on ZooKeeper. Start reading at `store`."""
