<Container xmlns="urn:schemas-cosylab-com:Container:1.0" ImplLang="cpp"/>
